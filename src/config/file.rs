//! Reads the settings of a client with `serde`. No error shows a value that can be a password.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::client::ClientConfig;
use super::names::NAMES;
use super::node::{NodeConfig, Nodes};
use super::value::Text;

impl<'de> Deserialize<'de> for ClientConfig {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Settings;

        impl<'de> Visitor<'de> for Settings {
            type Value = ClientConfig;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map with the settings of a client")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut settings: A) -> Result<ClientConfig, A::Error> {
                let mut names = Names::new(["nodes"].into_iter().chain(NAMES.map(|(name, _)| name)));
                let mut config = ClientConfig::default();
                while let Some(name) = names.next(&mut settings)? {
                    if name == "nodes" {
                        config.nodes = settings.next_value::<Nodes>()?.0;
                        continue;
                    }
                    let text = settings.next_value::<Scalar>()?.text(name)?;
                    config.set(name, &Text { name, text: &text }).map_err(A::Error::custom)?;
                }
                Ok(config)
            }
        }

        deserializer.deserialize_map(Settings)
    }
}

/// The names in a map: those that are allowed, and those that were read.
struct Names {
    allowed: Vec<&'static str>,
    read: Vec<&'static str>,
}

impl Names {
    fn new(allowed: impl IntoIterator<Item = &'static str>) -> Self {
        Names { allowed: allowed.into_iter().collect(), read: Vec::new() }
    }

    /// Reads the next name. Fails if it is unknown, or if it was read before: JSON and YAML allow this.
    fn next<'de, A: MapAccess<'de>>(&mut self, map: &mut A) -> Result<Option<&'static str>, A::Error> {
        let Some(key) = map.next_key::<String>()? else { return Ok(None) };
        let Some(name) = self.allowed.iter().copied().find(|name| *name == key) else {
            // The key can be an address with a password.
            let is_name = key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
            let (shown, known) = (if is_name { &*key } else { "***" }, self.allowed.join(", "));
            return Err(A::Error::custom(format_args!(
                "unknown setting {shown:?}; the settings are {known}"
            )));
        };
        if self.read.contains(&name) {
            return Err(A::Error::custom(format_args!("{name} must be set only once")));
        }
        self.read.push(name);
        Ok(Some(name))
    }
}

/// The value of a setting. Errors of `serde` would show the value, which can be a password, but not the name.
enum Scalar {
    /// A text, a whole number or a boolean, converted to text.
    Text(String),
    Null,
    /// A list, a map, or a number with a fraction, whose digits are not known exactly.
    Other,
}

impl Scalar {
    fn text<E: Error>(self, name: &'static str) -> Result<String, E> {
        match self {
            Scalar::Text(text) => Ok(text),
            _ => {
                Err(E::custom(format_args!("{name} must be a text in quotes, a whole number, true or false")))
            }
        }
    }
}

impl<'de> Deserialize<'de> for Scalar {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct AnyValue;

        impl<'de> Visitor<'de> for AnyValue {
            type Value = Scalar;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a text, a whole number, true or false")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Scalar, E> {
                Ok(Scalar::Text(text.to_owned()))
            }

            fn visit_bool<E: Error>(self, value: bool) -> Result<Scalar, E> {
                Ok(Scalar::Text(value.to_string()))
            }

            fn visit_u64<E: Error>(self, value: u64) -> Result<Scalar, E> {
                Ok(Scalar::Text(value.to_string()))
            }

            fn visit_i64<E: Error>(self, value: i64) -> Result<Scalar, E> {
                Ok(Scalar::Text(value.to_string()))
            }

            fn visit_u128<E: Error>(self, value: u128) -> Result<Scalar, E> {
                Ok(Scalar::Text(value.to_string()))
            }

            fn visit_i128<E: Error>(self, value: i128) -> Result<Scalar, E> {
                Ok(Scalar::Text(value.to_string()))
            }

            fn visit_f64<E: Error>(self, _: f64) -> Result<Scalar, E> {
                Ok(Scalar::Other)
            }

            fn visit_unit<E: Error>(self) -> Result<Scalar, E> {
                Ok(Scalar::Null)
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Scalar, A::Error> {
                while list.next_element::<IgnoredAny>()?.is_some() {}
                Ok(Scalar::Other)
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Scalar, A::Error> {
                while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
                Ok(Scalar::Other)
            }
        }

        deserializer.deserialize_any(AnyValue)
    }
}

impl<'de> Deserialize<'de> for Nodes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct AddressOrList;

        impl<'de> Visitor<'de> for AddressOrList {
            type Value = Nodes;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an address, or a list of nodes")
            }

            fn visit_str<E: Error>(self, addresses: &str) -> Result<Nodes, E> {
                Ok(addresses.into())
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Nodes, A::Error> {
                let mut nodes = Vec::new();
                while let Some(node) = list.next_element::<NodeConfig>()? {
                    nodes.push(node);
                }
                Ok(nodes.into())
            }
        }

        deserializer.deserialize_any(AddressOrList)
    }
}

/// The settings of a node that do not fit into its address. The last three are paths of PEM files.
const NODE_NAMES: [&str; 12] = [
    "address",
    "username",
    "password",
    "password_file",
    "database",
    "sentinel_password",
    "sentinel_password_file",
    "appendfsync_always",
    "connect_timeout",
    "ca_certificate",
    "client_certificate",
    "client_key",
];

impl<'de> Deserialize<'de> for NodeConfig {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct AddressOrTable;

        impl<'de> Visitor<'de> for AddressOrTable {
            type Value = NodeConfig;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an address, or a map with the address and other settings of a node")
            }

            fn visit_str<E: Error>(self, address: &str) -> Result<NodeConfig, E> {
                Ok(address.into())
            }

            fn visit_map<A: MapAccess<'de>>(self, mut table: A) -> Result<NodeConfig, A::Error> {
                let allowed = if cfg!(feature = "tls") { &NODE_NAMES[..] } else { &NODE_NAMES[..9] };
                let mut names = Names::new(allowed.iter().copied());
                let mut texts = Vec::new();
                while let Some(name) = names.next(&mut table)? {
                    match table.next_value::<Scalar>()? {
                        // The same as a missing setting.
                        Scalar::Null => {}
                        value => texts.push((name, value.text(name)?)),
                    }
                }
                read_node(&texts)
            }
        }

        deserializer.deserialize_any(AddressOrTable)
    }
}

fn read_node<E: Error>(texts: &[(&'static str, String)]) -> Result<NodeConfig, E> {
    let find = |wanted: &str| texts.iter().find(|(name, _)| *name == wanted).map(|(_, text)| text.as_str());
    let address = find("address").ok_or_else(|| E::custom("the address of a node is missing"))?;
    let mut node = NodeConfig::new(address);
    for (name, text) in texts {
        let value = Text { name, text };
        node = match *name {
            "username" => node.username(text),
            "password" => node.password(text),
            "database" => node.database(value.number().map_err(E::custom)?),
            "password_file" => node.password_file(text),
            "sentinel_password" => node.sentinel_password(text),
            "sentinel_password_file" => node.sentinel_password_file(text),
            "appendfsync_always" if value.boolean().map_err(E::custom)? => node.appendfsync_always(),
            "connect_timeout" => node.connect_timeout(value.duration().map_err(E::custom)?),
            _ => node,
        };
    }
    #[cfg(feature = "tls")]
    {
        /// A bundle of all public certificate authorities has about 200 KiB.
        const MAX_PEM_FILE: usize = 16 * 1024 * 1024;
        let pem = |name: &str, path: &str| {
            crate::system::read_file(path.as_ref(), MAX_PEM_FILE)
                .map_err(|error| E::custom(format_args!("{name} {path:?}: {error}")))
        };
        if let Some(path) = find("ca_certificate") {
            node = node.ca_certificate(pem("ca_certificate", path)?);
        }
        node = match (find("client_certificate"), find("client_key")) {
            (Some(certificate), Some(key)) => {
                node.client_certificate(pem("client_certificate", certificate)?, pem("client_key", key)?)
            }
            (None, None) => node,
            _ => return Err(E::custom("client_certificate and client_key need each other")),
        };
    }
    Ok(node)
}
