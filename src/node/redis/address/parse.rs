//! Turns each [`NodeConfig`] into a [`Target`]. Everything is checked before the first connection. Any part
//! of a refused address can be a password, so an error gives only its scheme, its place and the kind of mistake.

use std::sync::Arc;

use redis::{ConnectionAddr, IntoConnectionInfo};
use tokio::sync::watch;

use super::lookup::{ClusterPart, Lookup, SentinelMaster};
use super::target::{Directory, Target};
use crate::config::address::{
    DirectoryKind, DirectoryUrl, LIST, LOGIN_IS_CUT, SLASH_IN_LOGIN, check_options, corrected_scheme,
    has_slash_in_password, is_host, is_list, is_login_cut, take_appendfsync_always, without_tls, wrong_host,
};
use crate::config::login::{LoginSource, check_length};
use crate::config::node::{NodeConfig, PasswordFiles, check_connect_timeout};
use crate::config::shown::shown_address;
use crate::node::redis::progress::Progress;
#[cfg(feature = "tls-no-provider")]
use crate::node::redis::transport::tls::Tls;
use crate::protocol::text::{NodePlace, SettingsError};
use crate::protocol::wire::HashTag;

/// Each lock costs a command on every node, and nobody needs more than a few. A longer list is a mistake, such
/// as that of all machines.
const MAX_NODES: usize = 64;

/// Creates the error for an address from what it must be.
type Refusal<'a> = &'a dyn Fn(&str) -> SettingsError;

fn refused_address(config: &NodeConfig, bound: &str) -> SettingsError {
    SettingsError::new("nodes", shown_address(&config.address), format_args!("{bound}"))
}

const TLS_IS_DISABLED: &str = "without TLS, because the feature `tls` is not enabled. If the program has \
    aws-lc, `tls` can make its other TLS clients panic: enable `tls-no-provider` instead, and call \
    install_default() of your provider (see docs/servers.md)";

#[cfg(feature = "tls-no-provider")]
const REVEALS_PASSWORD: &str = "an address with TLS (rediss), because it would send the password of a node with \
    TLS unencrypted. During a migration, or behind a tunnel, give this server another password";

/// For the name of a master, and for a hash tag.
fn is_in_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"._-".contains(&byte)
}

impl Target {
    /// Parses all nodes of a client. Fails if there are none or too many, if one is invalid, if two have
    /// the same address, or if one would reveal the password of another.
    pub(crate) fn all(configs: &[NodeConfig]) -> Result<Vec<Target>, SettingsError> {
        if configs.is_empty() {
            return Err(SettingsError::new("nodes", "", format_args!("at least 1 node")));
        }
        if configs.len() > MAX_NODES {
            let count = format!("{} addresses", configs.len());
            return Err(SettingsError::new("nodes", count, format_args!("at most {MAX_NODES} addresses")));
        }
        let mut targets: Vec<Target> = Vec::with_capacity(configs.len());
        let mut votes = Vec::new();
        for (index, config) in configs.iter().enumerate() {
            let place = NodePlace { index, count: configs.len() };
            let target = Target::parse(config).map_err(|error| config.locate(error, place))?;
            votes.extend(target.for_each_vote().into_iter().map(|target| (place, target)));
        }
        #[cfg(feature = "tls-no-provider")]
        for (place, target) in &votes {
            if target.reveals_password_of(votes.iter().map(|(_, other)| other)) {
                return Err(refused_address(&configs[place.index], REVEALS_PASSWORD).in_node(*place));
            }
        }
        for (place, mut target) in votes {
            // `mymaster` is the usual name, so two independent masters often have the same one. The same is
            // true for clusters.
            if target.directory.is_some() && targets.iter().any(|other| other.is_same(&target)) {
                target.name = format!("{}#{}", target.name, targets.len() + 1);
            }
            if targets.iter().any(|other| other.is_same(&target)) {
                let bound = "listed only once: each server has one vote";
                return Err(refused_address(&configs[place.index], bound).in_node(place));
            }
            targets.push(target);
        }
        let names: Vec<_> = targets.iter().map(Target::name).collect();
        let all_names: Arc<str> = names.join(", ").into();
        targets.iter_mut().for_each(|target| target.all_names = all_names.clone());
        Ok(targets)
    }

    fn parse(config: &NodeConfig) -> Result<Target, SettingsError> {
        if let Some(error) = &config.refusal {
            return Err(error.clone());
        }
        let refused = |bound: &str| refused_address(config, bound);
        if let Some(url) = DirectoryUrl::parse(config.address.trim()).map_err(refused)? {
            if config.appendfsync_always || url.query.contains("appendfsync_always") {
                return Err(refused("without appendfsync_always: a promoted replica may have lost writes"));
            }
            let target = match url.kind {
                DirectoryKind::Sentinel => Target::parse_sentinels(config, url, &refused),
                DirectoryKind::Cluster => Target::parse_cluster(config, url, &refused),
            };
            // Each host is parsed as an address of its own, with another scheme than the user has written.
            return target
                .map_err(|error| if error.field() == "nodes" { refused(error.bound()) } else { error });
        }
        const FORMS: &str = "host, host:port, redis://host:port/db, rediss://host:port/db, redis+cluster://host1,host2, redis+sentinel://host1,host2/MASTER_NAME or redis+unix:///path (in a password, write @ as %40 and a comma as %2C, or use NodeConfig::password)";
        if config.address.trim_start_matches(['[', ' ']).starts_with(['"', '\'']) {
            return Err(refused(LIST));
        }
        if let Some(scheme) = corrected_scheme(config.address.trim()) {
            return Err(refused(&format!("written with + instead of - in its scheme: {scheme}")));
        }
        if config.address.contains(',') {
            let bound = "one address for each node: in an array, each address needs its own item. If the comma \
                         is a part of a password, write it as %2C";
            return Err(refused(bound));
        }
        if is_list(config.address.trim()) {
            return Err(refused(LIST));
        }
        let (url, secure) = without_tls(config.address.trim());
        if secure && cfg!(not(feature = "tls-no-provider")) {
            return Err(refused(TLS_IS_DISABLED));
        }
        // A `?` or `#` in the password makes the rest of the URL look wrong.
        let malformed = |bound: &str| refused(if is_login_cut(&url) { LOGIN_IS_CUT } else { bound });
        if secure && url.contains('#') {
            return Err(malformed("without a fragment: certificates are always checked"));
        }
        let (url, appendfsync_always) = take_appendfsync_always(&url)?;
        if has_slash_in_password(&url) {
            return Err(refused(SLASH_IN_LOGIN));
        }
        if let Some(bound) = wrong_host(&url) {
            return Err(refused(bound));
        }
        // The error of the `redis` crate may contain the address, and so a password.
        let info = url.as_str().into_connection_info().map_err(|_| malformed(FORMS))?;
        let name = match info.addr() {
            // A `?` in the password has cut the URL. The host is then a part of the password, and would be
            // shown as the node's name.
            ConnectionAddr::Tcp(..) if is_login_cut(&url) => {
                return Err(refused(LOGIN_IS_CUT));
            }
            // The operating system would read 25000 as the IP address 0.0.97.168.
            ConnectionAddr::Tcp(host, _)
                if host.bytes().all(|digit| digit.is_ascii_digit()) && !host.is_empty() =>
            {
                return Err(refused("a host name or an IP address; a port follows its host: host:6379"));
            }
            ConnectionAddr::Tcp(host, port) if is_host(host) && *port > 0 => format!("{host}:{port}"),
            ConnectionAddr::Unix(path) => path.display().to_string(),
            _ => return Err(refused(FORMS)),
        };
        if let Some(timeout) = config.connect_timeout {
            check_connect_timeout(timeout)?;
        }
        let is_socket = matches!(info.addr(), ConnectionAddr::Unix(_));
        let mut login = info.redis_settings().clone();
        check_options(&url, is_socket).map_err(|bound| refused(&bound))?;
        let has_password = config.password.is_some() || login.password().is_some_and(|text| !text.is_empty());
        let client_file = config.client_files.server.clone().filter(|_| !has_password);
        let source =
            config.login.clone().or(client_file.map(|path| LoginSource::file("password_file", path)));
        source.iter().try_for_each(LoginSource::check)?;
        if let Some(username) = &config.username {
            login = login.set_username(username);
        }
        if let Some(password) = &config.password {
            login = login.set_password(password);
        }
        if let Some(database) = config.database {
            login = login.set_db(database);
        }
        check_length("username", login.username().unwrap_or_default())?;
        check_length("password", login.password().unwrap_or_default())?;
        // Without a password, the client would not log in, and the server would treat it as the user
        // `default`.
        if login.password().is_none() && login.username().is_some_and(|username| !username.is_empty()) {
            login = login.set_password("");
        }
        #[cfg(feature = "tls-no-provider")]
        let tls = match info.addr() {
            ConnectionAddr::Tcp(host, _) if secure => {
                Some(Tls::read(host, &name, &config.certificates, &refused)?)
            }
            _ if config.certificates.is_empty() => None,
            _ => return Err(refused("a rediss:// address, because it has certificates")),
        };
        Ok(Target {
            info: info.set_redis_settings(login),
            name,
            all_names: Arc::default(),
            directory: None,
            login: source,
            hides_password_file: has_password && config.client_files.server.is_some(),
            is_sentinel: false,
            appendfsync_always: config.appendfsync_always || appendfsync_always,
            connect_timeout: config.connect_timeout,
            progress: Progress::default(),
            #[cfg(feature = "tls-no-provider")]
            tls,
        })
    }

    /// Parses `user:password@host1,host2/master/database`, with the Sentinels at `host1` and `host2`.
    fn parse_sentinels(
        config: &NodeConfig,
        url: DirectoryUrl<'_>,
        refused: Refusal<'_>,
    ) -> Result<Target, SettingsError> {
        let DirectoryUrl { scheme, login, hosts, path, query, .. } = url;
        let (master, database) = path.split_once('/').unwrap_or((path, ""));
        if hosts.is_empty() || master.is_empty() || !master.bytes().all(is_in_name) {
            const FORM: &str =
                "redis+sentinel://host1,host2/MASTER_NAME: the Sentinels, and their name for the master";
            return Err(refused(FORM));
        }
        let (mut hosts, mut username, mut password) = (hosts.split(',').collect::<Vec<_>>(), "", "");
        for option in query.split('&').filter(|option| !option.is_empty()) {
            match option.split_once('=') {
                Some(("sentinel", host)) => hosts.push(host),
                Some(("sentinel_username", value)) => username = value,
                Some(("sentinel_password", value)) => password = value,
                _ => {
                    return Err(refused(
                        "without options, except sentinel, sentinel_username and sentinel_password",
                    ));
                }
            }
        }
        let sentinel_login = match (username, password) {
            ("", "") => String::new(),
            _ => format!("{username}:{password}@"),
        };
        check_length("sentinel_password", config.sentinel_password.as_deref().unwrap_or_default())?;
        let has_password = config.sentinel_password.is_some() || !password.is_empty();
        let client_file = config.client_files.sentinels.clone().filter(|_| !has_password);
        let client_file = client_file.map(|path| LoginSource::file("sentinel_password_file", path));
        let source = config.sentinel_login.clone().or(client_file);
        let sentinel = |host: &&str| {
            let host = host.trim();
            let port = if host.ends_with(']') || !host.contains(':') { ":26379" } else { "" };
            let sentinel = Target::parse(&NodeConfig {
                address: format!("{scheme}://{sentinel_login}{host}{port}"),
                username: None,
                password: config.sentinel_password.clone(),
                login: source.clone(),
                client_files: PasswordFiles::default(),
                database: None,
                ..config.clone()
            });
            let hides_password_file = has_password && config.client_files.sentinels.is_some();
            sentinel.map(|sentinel| Target { is_sentinel: true, hides_password_file, ..sentinel })
        };
        let directory = Directory {
            hosts: hosts.iter().map(sentinel).collect::<Result<_, _>>()?,
            lookup: Lookup::Name(SentinelMaster { name: master.into(), reported: watch::Sender::default() }),
        };
        let address = format!("{scheme}://{login}{}/{database}", hosts[0].trim());
        let server = Target::parse(&NodeConfig { address, ..config.clone() })?;
        Ok(Target { name: master.to_owned(), directory: Some(directory), ..server })
    }

    /// Parses `user:password@host1,host2/tag?votes=3`, with any members of a Redis Cluster.
    fn parse_cluster(
        config: &NodeConfig,
        url: DirectoryUrl<'_>,
        refused: Refusal<'_>,
    ) -> Result<Target, SettingsError> {
        let DirectoryUrl { scheme, login, hosts, path: tag, query, .. } = url;
        if hosts.is_empty() || !tag.bytes().all(is_in_name) {
            return Err(refused("redis+cluster://host1,host2: some members of the cluster"));
        }
        let is_number = !tag.is_empty() && tag.bytes().all(|digit| digit.is_ascii_digit());
        if is_number || config.database.is_some_and(|database| database != 0) {
            return Err(refused("without a database: a Redis Cluster has only one"));
        }
        let votes = match query {
            "" | "votes=1" => 1,
            // With other tags, two nodes could be on the same master.
            "votes=3" if !tag.is_empty() => return Err(refused("without /TAG, because it has votes=3")),
            "votes=3" => 3,
            _ => return Err(refused("without options, except votes=1 or votes=3")),
        };
        let member = |host: &str| {
            let address = format!("{scheme}://{login}{}", host.trim());
            let member = Target::parse(&NodeConfig { address, database: None, ..config.clone() })?;
            #[cfg(feature = "tls-no-provider")]
            let member = Target { tls: member.tls.clone().map(Tls::for_all_members), ..member };
            Ok(member)
        };
        let hosts: Vec<Target> = hosts.split(',').map(member).collect::<Result<_, _>>()?;
        let tag = if tag.is_empty() { "redlock" } else { tag };
        let part = ClusterPart {
            tag: HashTag::new(tag),
            votes,
            shared_tag: HashTag::new(tag),
            agreement: Arc::default(),
            known_masters: Arc::default(),
            others_have_replicas: Arc::default(),
        };
        let server = hosts[0].clone();
        let directory = Some(Directory { hosts, lookup: Lookup::Slot(part) });
        Ok(Target { name: tag.to_owned(), directory, ..server })
    }

    /// Returns one node for each vote. A Redis Cluster can be three nodes: the hash slots of `redlock1` to
    /// `redlock3` are on three masters in every evenly divided cluster of 3 to 24 masters.
    fn for_each_vote(self) -> Vec<Target> {
        let Some(Directory { hosts, lookup: Lookup::Slot(part) }) = &self.directory else {
            return vec![self];
        };
        if part.votes == 1 {
            return vec![self];
        }
        let node = |number: usize| {
            let name = format!("{}{number}", self.name);
            let part = ClusterPart { tag: HashTag::new(&name), ..part.clone() };
            let directory = Directory { hosts: hosts.clone(), lookup: Lookup::Slot(part) };
            Target { name, directory: Some(directory), ..self.clone() }
        };
        (1..=part.votes).map(node).collect()
    }

    /// Host names are not case-sensitive, but paths are.
    fn is_same(&self, other: &Target) -> bool {
        match self.info.addr() {
            ConnectionAddr::Unix(_) => self.name == other.name,
            _ => self.name.eq_ignore_ascii_case(&other.name),
        }
    }
}

#[cfg(test)]
#[path = "parse_tests.rs"]
mod tests;
