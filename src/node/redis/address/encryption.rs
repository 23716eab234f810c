//! Finds nodes that lack TLS beside nodes that have it. Usually, the second `s` of `rediss://` is missing.

use std::net::IpAddr;

use redis::ConnectionAddr;

use super::target::Target;
use crate::config::login::KnownPassword;

impl Target {
    /// Returns the names of the nodes that are reached over the network without TLS, if other nodes use TLS.
    pub(crate) fn nodes_missing_tls(targets: &[Target]) -> Vec<&str> {
        let uses_tls = targets.iter().any(|target| target.tls.is_some());
        targets.iter().filter(|target| uses_tls && target.is_plain_tcp()).map(Target::name).collect()
    }

    /// Returns whether this node would send the password of a TLS node unencrypted to another machine.
    pub(super) fn reveals_password_of<'a>(&self, nodes: impl Iterator<Item = &'a Target>) -> bool {
        if !self.is_plain_tcp() || self.is_on_loopback() {
            return false;
        }
        let mut protected = nodes.filter(|node| node.tls.is_some()).flat_map(Target::passwords);
        protected.any(|password| self.passwords().any(|own| own == password))
    }

    fn is_plain_tcp(&self) -> bool {
        self.tls.is_none() && matches!(self.info.addr(), ConnectionAddr::Tcp(..))
    }

    /// A Sentinel or a cluster member on loopback can name a master on any machine.
    fn is_on_loopback(&self) -> bool {
        let host = self.address().host;
        let is_loopback = host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback());
        self.directory.is_none() && (is_loopback || host.eq_ignore_ascii_case("localhost"))
    }

    /// The password of the server, and that of its Sentinels.
    fn passwords(&self) -> impl Iterator<Item = KnownPassword> {
        let sentinel = self.directory.as_ref().map(|directory| &directory.hosts[0]);
        let password = |target: &Target| match &target.login {
            Some(source) => source.known_password(),
            None => target.info.redis_settings().password().map(|text| KnownPassword::Text(text.to_owned())),
        };
        let passwords = std::iter::once(self).chain(sentinel).filter_map(password);
        passwords.filter(|password| *password != KnownPassword::Text(String::new()))
    }
}
