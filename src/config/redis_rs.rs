//! Creates nodes from the settings of the crate `redis`. They become an address, which is checked like any
//! other.

use redis::{Client, ConnectionAddr, ConnectionInfo};

use super::address::is_host;
use super::node::{NodeConfig, Nodes};
use crate::protocol::text::SettingsError;

/// Takes over the host and port or the socket, TLS, the user name, the password and the database. Locks use
/// their own connections.
///
/// [`connect`](crate::RedlockBuilder::connect) refuses `insecure`, `tls_params`, and the TCP settings
/// `keepalive`, `linger_time` and `user_timeout`. The protocol version and the library name only concern the
/// crate `redis`, and are ignored. A credentials provider is not visible here: set
/// [`credentials`](NodeConfig::credentials) instead.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let client = redis::Client::open("redis://app:secret@10.0.0.1/2")?;
/// let redlock = redlock_quorum::Redlock::connect(&client).await?;
/// # Ok(())
/// # }
/// ```
impl From<&ConnectionInfo> for NodeConfig {
    fn from(info: &ConnectionInfo) -> Self {
        let login = info.redis_settings();
        let given = |text: Option<&str>| text.filter(|text| !text.is_empty()).map(str::to_owned);
        match check_tcp_settings(info).and_then(|()| address(info.addr())) {
            Ok(address) => NodeConfig {
                username: given(login.username()),
                password: given(login.password()),
                database: Some(login.db()),
                ..NodeConfig::new(address)
            },
            Err(error) => NodeConfig::refused(error),
        }
    }
}

impl From<ConnectionInfo> for NodeConfig {
    fn from(info: ConnectionInfo) -> Self {
        (&info).into()
    }
}

impl From<&Client> for NodeConfig {
    fn from(client: &Client) -> Self {
        client.get_connection_info().into()
    }
}

impl From<Client> for NodeConfig {
    fn from(client: Client) -> Self {
        (&client).into()
    }
}

macro_rules! one_node_from {
    ($($Source:ty),+) => {$(
        impl From<$Source> for Nodes {
            fn from(source: $Source) -> Self {
                NodeConfig::from(source).into()
            }
        }
    )+};
}

one_node_from!(&ConnectionInfo, ConnectionInfo, &Client, Client);

fn address(address: &ConnectionAddr) -> Result<String, SettingsError> {
    let refused =
        |setting, value: &str, bound: &str| Err(SettingsError::new(setting, value, format_args!("{bound}")));
    let (scheme, host, port) = match address {
        ConnectionAddr::Tcp(host, port) => ("redis", host, port),
        ConnectionAddr::TcpTls { insecure: true, .. } => {
            return refused("insecure", "true", "false: certificates are always checked");
        }
        ConnectionAddr::TcpTls { tls_params: Some(_), .. } => {
            let bound = "unset, because they cannot be read: use NodeConfig::new with ca_certificate and client_certificate";
            return refused("tls_params", "set", bound);
        }
        ConnectionAddr::TcpTls { host, port, .. } => ("rediss", host, port),
        ConnectionAddr::Unix(path) if path.is_absolute() => {
            let escape = |&byte: &u8| match byte.is_ascii_alphanumeric() || b"/._-".contains(&byte) {
                true => char::from(byte).to_string(),
                false => format!("%{byte:02X}"),
            };
            let path: String = path.as_os_str().as_encoded_bytes().iter().map(escape).collect();
            return Ok(format!("redis+unix://{path}"));
        }
        _ => return refused("addr", "***", "a host and a port, or the absolute path of a socket"),
    };
    match host {
        // It may be a whole URL, with a password.
        _ if !is_host(host) => refused("host", "***", "a host name or an IP address"),
        _ if host.contains(':') => Ok(format!("{scheme}://[{host}]:{port}")),
        _ => Ok(format!("{scheme}://{host}:{port}")),
    }
}

/// `nodelay` needs no check, because it is always on.
fn check_tcp_settings(info: &ConnectionInfo) -> Result<(), SettingsError> {
    let tcp = info.tcp_settings();
    let settings = [
        ("keepalive", tcp.keepalive().is_some()),
        // It has no getter.
        ("linger_time", format!("{tcp:?}").contains("linger_time: Some")),
        #[cfg(any(target_os = "android", target_os = "fuchsia", target_os = "linux"))]
        ("user_timeout", tcp.user_timeout().is_some()),
    ];
    let Some((name, _)) = settings.into_iter().find(|(_, is_set)| *is_set) else { return Ok(()) };
    let bound = "unset, because locks need their own socket options: pass info.clone().set_tcp_settings(Default::default())";
    Err(SettingsError::new(name, "set", format_args!("{bound}")))
}
