//! Finds a list that looks like one URL, such as `rediss://a,b,c/2`. Its scheme and its database each
//! apply to only one server. The list must keep this meaning, or old and new clients would use different
//! keys.

use redis::{ConnectionAddr, IntoConnectionInfo};

use super::address::{is_host, is_login_cut, scheme_length, without_tls};
use super::node::NodeConfig;

/// What one address of the list means.
struct ListedServer {
    name: String,
    database: i64,
    has_tls: bool,
    has_scheme: bool,
}

impl ListedServer {
    /// Returns `None` for Sentinels and clusters, and for an invalid address, whose host can be a password.
    fn parse(address: &str) -> Option<Self> {
        let (url, has_tls) = without_tls(address);
        let info = url.as_str().into_connection_info().ok()?;
        let name = match info.addr() {
            ConnectionAddr::Tcp(host, port) if is_host(host) && !is_login_cut(&url) => {
                format!("{host}:{port}")
            }
            ConnectionAddr::Unix(path) => path.display().to_string(),
            _ => return None,
        };
        let database = info.redis_settings().db();
        Some(ListedServer { name, database, has_tls, has_scheme: scheme_length(address) > 0 })
    }
}

/// Says what each server gets, if the addresses differ in TLS or database, and one of them has no scheme.
pub(super) fn unexpected_differences(nodes: &[NodeConfig]) -> Option<String> {
    let listed = nodes.iter().filter(|node| node.is_from_comma_list);
    let servers: Vec<_> = listed.filter_map(|node| ListedServer::parse(&node.address)).collect();
    let without_scheme = servers.iter().find(|server| !server.has_scheme)?;
    let database_differs = servers.iter().any(|server| server.database != without_scheme.database);
    let tls_differs = servers.iter().any(|server| server.has_tls != without_scheme.has_tls);
    let mut uses = Vec::new();
    for ListedServer { name, database, has_tls, .. } in &servers {
        let tls = if *has_tls { "TLS" } else { "no TLS" };
        uses.push(match (database_differs, tls_differs) {
            (true, true) => format!("{name} uses database {database} and {tls}"),
            (true, false) => format!("{name} uses database {database}"),
            (false, true) => format!("{name} uses {tls}"),
            (false, false) => return None,
        });
    }
    Some(uses.join(", "))
}
