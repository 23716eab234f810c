//! Reads how a Redis Cluster divides the keys between its servers. Each key belongs to one of 16384 hash slots.

use redis::Value as Wire;

use crate::node::redis::address::lookup::Address;
use crate::node::redis::address::target::Target;
use crate::node::redis::transport::connection::field;
use crate::protocol::wire::Refusal;

/// The servers of all slots, as one member of the cluster reports them in `CLUSTER SLOTS`.
#[derive(Debug, PartialEq)]
pub(crate) struct SlotMap(Vec<SlotRange>);

#[derive(Debug, PartialEq)]
struct SlotRange {
    first: u16,
    last: u16,
    /// The master, followed by its replicas.
    servers: Vec<Member>,
}

/// A server of the cluster.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Member {
    /// Random, and stays the same after a restart.
    pub(crate) id: String,
    pub(crate) address: Address,
    /// The text that `MOVED` contains for this server.
    pub(crate) announced: String,
}

impl SlotMap {
    /// Reads the reply of the member at the address `asked`. Returns `None` if it has another form.
    pub(crate) fn read(reply: &Wire, asked: &Address) -> Option<Self> {
        let ranges = reply.as_sequence()?.iter().map(|range| SlotRange::read(range, asked));
        ranges.collect::<Option<_>>().map(SlotMap)
    }

    /// Returns the servers of a slot, with the master first. Empty if no server has the slot.
    pub(crate) fn servers_of(&self, slot: u16) -> &[Member] {
        let range = self.0.iter().find(|range| (range.first..=range.last).contains(&slot));
        range.map_or(&[], |range| &range.servers)
    }

    /// Returns all masters that have slots. Only these take part in failovers.
    pub(crate) fn masters(&self) -> Vec<&Member> {
        let mut masters: Vec<&Member> = Vec::new();
        for master in self.0.iter().filter_map(|range| range.servers.first()) {
            if !masters.contains(&master) {
                masters.push(master);
            }
        }
        masters
    }
}

impl SlotRange {
    fn read(range: &Wire, asked: &Address) -> Option<Self> {
        let [Wire::Int(first), Wire::Int(last), servers @ ..] = range.as_sequence()? else { return None };
        let servers = servers.iter().map(|server| Member::read(server, asked)).collect::<Option<_>>()?;
        Some(SlotRange { first: (*first).try_into().ok()?, last: (*last).try_into().ok()?, servers })
    }
}

impl Member {
    /// The setting `cluster-preferred-endpoint-type` decides what a member announces:
    ///
    /// | setting | host |
    /// |---|---|
    /// | `ip` | an IP address. Empty if the member does not know its own one yet |
    /// | `hostname` | a host name, or `?` if the member has none. Its IP address then follows the id |
    /// | `unknown-endpoint` | nil: the host that the client has asked |
    fn read(server: &Wire, asked: &Address) -> Option<Self> {
        let [host, Wire::Int(port), id, more @ ..] = server.as_sequence()? else { return None };
        let announced = match host {
            Wire::Nil => String::new(),
            host => redis::from_redis_value_ref(host).ok()?,
        };
        let host = match &*announced {
            "" => asked.host.clone(),
            "?" => field(more.first()?, "ip")?,
            _ => announced.clone(),
        };
        let address = Address { host, port: (*port).try_into().ok()? };
        let id = redis::from_redis_value_ref(id).ok()?;
        Some(Member { id, address, announced: format!("{announced}:{port}") })
    }
}

/// Returns the server that has the key, if another member has refused a command for this reason:
/// `MOVED 2639 10.0.0.1:6379`.
pub(crate) fn moved_to(reply: &Wire) -> Option<&str> {
    match reply {
        Wire::ServerError(error) if error.code() == "MOVED" => error.details()?.split(' ').nth(1),
        _ => None,
    }
}

/// Returns the server to which `source` is moving the slot of a key that it does not have: `ASK 2639 10.0.0.1:6379`. This server may
/// not have any slot yet, so the [`SlotMap`] may not know it.
pub(crate) fn importing_server(reply: &Wire, source: &Address) -> Option<Address> {
    let Wire::ServerError(error) = reply else { return None };
    let (host, port) =
        error.details().filter(|_| error.code() == "ASK")?.split(' ').nth(1)?.rsplit_once(':')?;
    let host = if host.is_empty() { &source.host } else { host };
    Some(Address { host: host.to_owned(), port: port.parse().ok()? })
}

/// Adds the slot of a node to a refusal that concerns it. `TRYAGAIN` does not name the slot.
pub(crate) fn name_open_slot(refusal: &mut Refusal, node: &Target) {
    if let Refusal::OpenSlot(slot) = refusal {
        *slot = node.cluster_part().map(|part| part.tag.slot());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Wire {
        Wire::BulkString(text.into())
    }

    fn server(host: Wire, port: i64, ip: Option<&str>) -> Wire {
        let more = ip.map(|ip| Wire::Array(vec![text("ip"), text(ip)]));
        Wire::Array([host, Wire::Int(port), text("id")].into_iter().chain(more).collect())
    }

    fn range(first: i64, last: i64, servers: Vec<Wire>) -> Wire {
        Wire::Array([Wire::Int(first), Wire::Int(last)].into_iter().chain(servers).collect())
    }

    #[test]
    fn each_kind_of_announced_host_is_read() {
        let asked = Address { host: "seed".to_owned(), port: 1 };
        for (host, ip, expected, announced) in [
            (text("10.0.0.1"), None, "10.0.0.1", "10.0.0.1:7"),
            (text("one.internal"), Some("10.0.0.1"), "one.internal", "one.internal:7"),
            (text("?"), Some("10.0.0.1"), "10.0.0.1", "?:7"),
            (text(""), None, "seed", ":7"),
            (Wire::Nil, None, "seed", ":7"),
        ] {
            let reply = Wire::Array(vec![range(0, 16_383, vec![server(host, 7, ip)])]);
            let map = SlotMap::read(&reply, &asked).expect("a valid reply");
            let address = Address { host: expected.to_owned(), port: 7 };
            let (id, announced) = ("id".to_owned(), announced.to_owned());
            assert_eq!(map.servers_of(5), [Member { id, address, announced }]);
        }
    }

    #[test]
    fn masters_are_the_first_servers_of_the_slots() {
        let asked = Address { host: "seed".to_owned(), port: 1 };
        let one = |host| server(text(host), 7, None);
        let reply = Wire::Array(vec![
            range(0, 100, vec![one("a"), one("c")]),
            range(102, 200, vec![one("b")]),
            range(201, 300, vec![one("a"), one("c")]),
        ]);
        let map = SlotMap::read(&reply, &asked).expect("a valid reply");
        assert_eq!(map.masters().iter().map(|master| &*master.address.host).collect::<Vec<_>>(), ["a", "b"]);
        let hosts =
            |slot| map.servers_of(slot).iter().map(|server| &*server.address.host).collect::<String>();
        assert_eq!([100, 101, 200, 201].map(hosts), ["ac", "", "b", "ac"]);
        for invalid in [Wire::Okay, Wire::Array(vec![Wire::Int(1)]), Wire::Array(vec![range(0, -1, vec![])])]
        {
            assert_eq!(SlotMap::read(&invalid, &asked), None, "{invalid:?}");
        }
    }

    #[test]
    fn ask_names_the_importing_server() {
        let source = Address { host: "source".to_owned(), port: 1 };
        for (reply, expected) in [
            ("-ASK 2639 ::1:6379\r\n", Some("::1:6379")),
            ("-ASK 2639 :6379\r\n", Some("source:6379")),
            ("-ASK 2639\r\n", None),
            ("-MOVED 2639 ::1:6379\r\n", None),
        ] {
            let reply = redis::parse_redis_value(reply.as_bytes()).expect("a valid reply");
            let importing = importing_server(&reply, &source).map(|address| address.to_string());
            assert_eq!(importing.as_deref(), expected, "{reply:?}");
        }
    }

    #[test]
    fn moved_names_the_right_server() {
        let reply = |text: &str| redis::parse_redis_value(text.as_bytes()).expect("a valid reply");
        assert_eq!(moved_to(&reply("-MOVED 2639 ::1:6379\r\n")), Some("::1:6379"));
        assert_eq!(moved_to(&reply("-MOVED 2639 :6379\r\n")), Some(":6379"));
        for other in ["-CLUSTERDOWN The cluster is down\r\n", "-ASK 2639 ::1:6379\r\n", ":1\r\n"] {
            assert_eq!(moved_to(&reply(other)), None);
        }
    }
}
