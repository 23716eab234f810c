//! Finds a list that looks like one URL, such as `rediss://a,b,c/2`. Its scheme and its database each
//! apply to only one server. The list must keep this meaning, or old and new clients would use different
//! keys.

use redis::{ConnectionAddr, IntoConnectionInfo};

use super::address::{is_host, is_login_cut, scheme_length, without_tls};
use super::node::NodeConfig;

/// What one address of the list means.
struct ListedServer {
    /// Names the server, and counts from 1. Its host is not validated yet, and can be a part of a password.
    place: usize,
    database: i64,
    has_tls: bool,
    has_scheme: bool,
    may_be_password: bool,
}

impl ListedServer {
    /// Returns `None` for Sentinels and clusters, and for a malformed address.
    fn parse(place: usize, node: &NodeConfig) -> Option<Self> {
        let (url, has_tls) = without_tls(&node.address);
        let info = url.as_str().into_connection_info().ok()?;
        if matches!(info.addr(), ConnectionAddr::Tcp(host, _) if !is_host(host) || is_login_cut(&url)) {
            return None;
        }
        let database = info.redis_settings().db();
        let has_scheme = scheme_length(&node.address) > 0;
        Some(ListedServer { place, database, has_tls, has_scheme, may_be_password: node.may_be_password })
    }
}

/// Says what each server gets, if the addresses differ in TLS or database, and one of them has no scheme.
pub(super) fn unexpected_differences(nodes: &[NodeConfig]) -> Option<String> {
    let listed = (1..).zip(nodes).filter(|(_, node)| node.is_from_comma_list);
    let servers: Vec<_> = listed.filter_map(|(place, node)| ListedServer::parse(place, node)).collect();
    let without_scheme = servers.iter().find(|server| !server.has_scheme)?;
    let database_differs = servers.iter().any(|server| server.database != without_scheme.database);
    let tls_differs = servers.iter().any(|server| server.has_tls != without_scheme.has_tls);
    let mut uses = Vec::new();
    for ListedServer { place, database, has_tls, may_be_password, .. } in &servers {
        let database = if *may_be_password { "***".to_owned() } else { database.to_string() };
        let tls = if *has_tls { "TLS" } else { "no TLS" };
        uses.push(match (database_differs, tls_differs) {
            (true, true) => format!("address {place} uses database {database} and {tls}"),
            (true, false) => format!("address {place} uses database {database}"),
            (false, true) => format!("address {place} uses {tls}"),
            (false, false) => return None,
        });
    }
    Some(uses.join(", "))
}
