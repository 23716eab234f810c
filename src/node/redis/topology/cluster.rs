//! Reads how a Redis Cluster divides the keys between its servers. Each key belongs to one of 16384 hash
//! slots.

use redis::Value as Wire;

use crate::node::redis::address::lookup::Address;
use crate::node::redis::address::target::Target;
use crate::node::redis::transport::connection::{LONGEST_REPLY, Reader, field};
use crate::protocol::wire::Refusal;

/// Each range is compared with the known shards, so their number must be limited. Redis recommends at most
/// 1000 servers.
const MAX_SHARDS: usize = 2_500;

/// The servers of all slots, as one member of the cluster reports them in `CLUSTER SLOTS`.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct SlotMap {
    ranges: Vec<SlotRange>,
    /// Each is a master, followed by its replicas.
    shards: Vec<Vec<Member>>,
}

#[derive(Debug, PartialEq)]
struct SlotRange {
    first: u16,
    last: u16,
    /// An index of [`SlotMap::shards`].
    shard: usize,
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
    ///
    /// The reply repeats the servers of a shard for each of up to 16384 ranges. They are parsed only once, or
    /// the thread would be blocked for too long.
    pub(crate) fn read(mut reply: &[u8], asked: &Address) -> Option<Self> {
        // For each shard, the number of its servers, and their bytes.
        let (mut map, mut known) = (SlotMap::default(), Vec::<(u16, &[u8])>::new());
        let mut parsed_bytes = 0;
        for _ in 0..take_number(b'*', &mut reply)? {
            let servers = take_number(b'*', &mut reply)?.checked_sub(2)?;
            let (first, last) = (take_number(b':', &mut reply)?, take_number(b':', &mut reply)?);
            let same = known.iter().position(|(count, bytes)| *count == servers && reply.starts_with(bytes));
            let shard = same.unwrap_or(known.len());
            if same.is_none() {
                let (mut members, mut length) = (Vec::new(), 0);
                for _ in 0..servers {
                    let (server, bytes) = Reader::default().read(&reply[length..]).ok()??;
                    (length, parsed_bytes) = (length + bytes, parsed_bytes + bytes);
                    if parsed_bytes > LONGEST_REPLY || shard == MAX_SHARDS {
                        return None;
                    }
                    members.push(Member::read(&server, asked)?);
                }
                map.shards.push(members);
                known.push((servers, &reply[..length]));
            }
            reply = &reply[known[shard].1.len()..];
            map.ranges.push(SlotRange { first, last, shard });
        }
        Some(map)
    }

    /// Returns the servers of a slot, with the master first. Empty if no server has the slot.
    pub(crate) fn servers_of(&self, slot: u16) -> &[Member] {
        let range = self.ranges.iter().find(|range| (range.first..=range.last).contains(&slot));
        range.map_or(&[], |range| &self.shards[range.shard])
    }

    /// Returns all masters that have slots. Only these take part in failovers.
    pub(crate) fn masters(&self) -> Vec<&Member> {
        let mut masters: Vec<&Member> = Vec::new();
        for master in self.shards.iter().filter_map(|servers| servers.first()) {
            if !masters.contains(&master) {
                masters.push(master);
            }
        }
        masters
    }

    /// Returns whether a master other than this one has a replica.
    pub(crate) fn has_replica_of_other_than(&self, master: &Member) -> bool {
        self.shards.iter().any(|servers| servers.len() > 1 && servers[0].id != master.id)
    }
}

/// Removes a line such as `*3` or `:252` from the front, and returns its number.
fn take_number(kind: u8, bytes: &mut &[u8]) -> Option<u16> {
    let line = bytes.strip_prefix(&[kind])?;
    let (digits, rest) = line.split_at(line.iter().position(|byte| *byte == b'\r')?);
    *bytes = rest.strip_prefix(b"\r\n")?;
    std::str::from_utf8(digits).ok()?.parse().ok()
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

/// Returns the server to which `source` is moving the slot of a key that it does not have:
/// `ASK 2639 10.0.0.1:6379`. This server may not have any slot yet, so the [`SlotMap`] may not know it.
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

    const NIL: &str = "_\r\n";

    fn text(text: &str) -> String {
        format!("${}\r\n{text}\r\n", text.len())
    }

    fn array(parts: impl IntoIterator<Item = String>) -> String {
        let parts: Vec<_> = parts.into_iter().collect();
        format!("*{}\r\n{}", parts.len(), parts.concat())
    }

    fn server(host: String, port: i64, ip: Option<&str>) -> String {
        let more = ip.map(|ip| array([text("ip"), text(ip)]));
        array([host, format!(":{port}\r\n"), text("id")].into_iter().chain(more))
    }

    fn range(first: i64, last: i64, servers: Vec<String>) -> String {
        array([format!(":{first}\r\n"), format!(":{last}\r\n")].into_iter().chain(servers))
    }

    #[test]
    fn each_kind_of_announced_host_is_read() {
        let asked = Address { host: "seed".to_owned(), port: 1 };
        for (host, ip, expected, announced) in [
            (text("10.0.0.1"), None, "10.0.0.1", "10.0.0.1:7"),
            (text("one.internal"), Some("10.0.0.1"), "one.internal", "one.internal:7"),
            (text("?"), Some("10.0.0.1"), "10.0.0.1", "?:7"),
            (text(""), None, "seed", ":7"),
            (NIL.to_owned(), None, "seed", ":7"),
        ] {
            let reply = array([range(0, 16_383, vec![server(host, 7, ip)])]);
            let map = SlotMap::read(reply.as_bytes(), &asked).expect("a valid reply");
            let address = Address { host: expected.to_owned(), port: 7 };
            let (id, announced) = ("id".to_owned(), announced.to_owned());
            assert_eq!(map.servers_of(5), [Member { id, address, announced }]);
        }
    }

    #[test]
    fn masters_are_the_first_servers_of_the_slots() {
        let asked = Address { host: "seed".to_owned(), port: 1 };
        let one = |host| server(text(host), 7, None);
        let reply = array([
            range(0, 100, vec![one("a"), one("c")]),
            range(102, 200, vec![one("b")]),
            range(201, 300, vec![one("a"), one("c")]),
            range(301, 400, vec![one("b"), one("d")]),
            range(401, 500, vec![one("a")]),
        ]);
        let map = SlotMap::read(reply.as_bytes(), &asked).expect("a valid reply");
        assert_eq!(map.masters().iter().map(|master| &*master.address.host).collect::<Vec<_>>(), ["a", "b"]);
        let hosts =
            |slot| map.servers_of(slot).iter().map(|server| &*server.address.host).collect::<String>();
        assert_eq!([100, 101, 200, 201, 301, 401].map(hosts), ["ac", "", "b", "ac", "bd", "a"]);
        let too_many =
            array((0..=MAX_SHARDS as i64).map(|port| range(0, 0, vec![server(text("a"), port, None)])));
        let truncated = reply[..reply.len() - 1].to_owned();
        for invalid in [text("a"), array([text("a")]), array([range(0, -1, vec![])]), too_many, truncated] {
            assert_eq!(SlotMap::read(invalid.as_bytes(), &asked), None, "{invalid:.40}");
        }
    }

    #[test]
    fn map_with_one_range_for_each_slot_is_read() {
        let shard =
            |slot: i64| (0..3).map(|member| server(text("a"), slot % 3 * 10 + member, Some("ip"))).collect();
        let reply = array((0..16_384).map(|slot| range(slot, slot, shard(slot))));
        let map = SlotMap::read(reply.as_bytes(), &Address { host: "seed".to_owned(), port: 1 })
            .expect("a valid reply");
        assert_eq!((map.masters().len(), map.servers_of(16_382)[0].address.port), (3, 20));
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
