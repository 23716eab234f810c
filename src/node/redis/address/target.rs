//! The checked settings of a node: where to connect, and how to log in.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use redis::{ConnectionAddr, ConnectionInfo};

use super::lookup::{Address, ClusterPart, Lookup};
use crate::config::login::{Login, LoginError, LoginSource};
use crate::config::shown::HIDDEN;
use crate::node::redis::progress::Progress;
#[cfg(feature = "tls-no-provider")]
use crate::node::redis::transport::tls::Tls;
use crate::protocol::text::printable;
use crate::protocol::voter::settings::Topology;

/// The parsed and checked settings of a node.
#[derive(Clone)]
pub(crate) struct Target {
    pub(super) info: ConnectionInfo,
    /// The address, the name of the master, or the tag of all keys in a cluster.
    pub(super) name: String,
    /// The names of all nodes of the client.
    pub(super) all_names: Arc<str>,
    /// `None` if the server has a fixed address. Otherwise, the address in `info` is not used.
    pub(super) directory: Option<Directory>,
    /// Replaces the login in `info` at each connect.
    pub(super) login: Option<LoginSource>,
    /// The password file of the client does not apply, because this node has its own password.
    pub(super) hides_password_file: bool,
    /// A Sentinel has other settings for its login than a server.
    pub(super) is_sentinel: bool,
    pub(super) appendfsync_always: bool,
    pub(super) connect_timeout: Option<Duration>,
    /// Shared by a node and its master, but not by the servers that name the master.
    pub(super) progress: Progress,
    #[cfg(feature = "tls-no-provider")]
    pub(super) tls: Option<Tls>,
}

/// Where to ask for the address of a server.
#[derive(Clone)]
pub(crate) struct Directory {
    pub(crate) hosts: Vec<Target>,
    pub(crate) lookup: Lookup,
}

impl Target {
    /// Returns the same settings for a server or a Sentinel that others have named.
    pub(crate) fn at(&self, address: &Address) -> Result<Target, String> {
        Ok(Target {
            info: self.info.clone().set_addr(ConnectionAddr::Tcp(address.host.clone(), address.port)),
            #[cfg(feature = "tls-no-provider")]
            tls: self.tls.as_ref().map(|tls| tls.with_host(&address.host)).transpose()?,
            ..self.clone()
        })
    }

    /// The votes of a cluster are clones of one target, but each connects by itself.
    pub(crate) fn with_own_progress(self) -> Target {
        Target { progress: Progress::default(), ..self }
    }

    pub(crate) fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Returns the address that the user has configured.
    pub(crate) fn address(&self) -> Address {
        match self.info.addr() {
            ConnectionAddr::Tcp(host, port) => Address { host: host.clone(), port: *port },
            other => Address { host: other.to_string(), port: 0 },
        }
    }

    /// Returns the scheme for an address in a remedy, which must not turn off TLS.
    pub(crate) fn scheme(&self) -> &'static str {
        #[cfg(feature = "tls-no-provider")]
        if self.tls.is_some() {
            return "rediss";
        }
        "redis"
    }

    /// Returns the address that the user must write if this server is a member of a Redis Cluster.
    pub(crate) fn as_cluster(&self) -> String {
        let scheme = self.scheme();
        match self.info.addr() {
            ConnectionAddr::Tcp(host, port) if host.contains(':') => {
                format!("{scheme}+cluster://[{host}]:{port}")
            }
            ConnectionAddr::Tcp(host, port) => format!("{scheme}+cluster://{host}:{port}"),
            _ => format!("{scheme}+cluster://host1,host2"),
        }
    }

    /// Asks for the logins of this node, and returns the same settings for one attempt to connect. Its
    /// connections use these logins. Later ones, such as a reconnect to a Sentinel, ask again.
    pub(crate) async fn for_attempt(&self, connect_timeout: Option<Duration>) -> Result<Target, LoginError> {
        let pin = async |source: &Option<LoginSource>| match source {
            Some(source) => {
                self.progress.set_awaits_login();
                source.pinned(connect_timeout).await.map(Some)
            }
            None => Ok(None),
        };
        let mut node = Target { login: pin(&self.login).await?, ..self.clone() };
        if let Some(Directory { hosts, lookup }) = &mut node.directory {
            let login = match lookup {
                Lookup::Name(_) => pin(&hosts[0].login).await?,
                Lookup::Slot(_) => node.login.clone(),
            };
            hosts.iter_mut().for_each(|host| host.login.clone_from(&login));
        }
        Ok(node)
    }

    /// Returns the same settings with the login that is valid now.
    pub(crate) async fn with_current_login(
        &self,
        connect_timeout: Option<Duration>,
    ) -> Result<Cow<'_, Target>, LoginError> {
        let Some(source) = &self.login else { return Ok(Cow::Borrowed(self)) };
        let Login { username, password } = source.current(connect_timeout).await?;
        let mut login = self.info.redis_settings().clone().set_password(password);
        if let Some(username) = username {
            login = login.set_username(username);
        }
        Ok(Cow::Owned(Target { info: self.info.clone().set_redis_settings(login), ..self.clone() }))
    }

    /// Explains why the server has rejected the login. The remedy depends on where the password came from.
    pub(crate) fn explain_rejection(&self) -> String {
        let login = self.info.redis_settings();
        let (username, Some(password)) = (login.username().unwrap_or_default(), login.password()) else {
            // A builder and a file have the same names. The variable is read only by `from_env`.
            let (settings, variable) = if self.is_sentinel {
                ("set sentinel_password or sentinel_password_file", "REDLOCK_SENTINEL_PASSWORD_FILE")
            } else {
                ("put it in the address, or set password_file", "REDLOCK_PASSWORD_FILE")
            };
            return format!(
                "a password is required ({settings}, or {variable} if the settings come from variables)"
            );
        };
        match &self.login {
            Some(source) => return source.explain_rejection(password),
            None if self.hides_password_file => {
                let file = if self.is_sentinel { "sentinel_password_file" } else { "password_file" };
                return format!(
                    "wrong user name or password (the {file} is not used, because the address or the node has its own password: remove that one)"
                );
            }
            None if username.trim() != username || password.trim() != password => {
                "wrong user name or password (one of them begins or ends with whitespace)"
            }
            None if self.is_sentinel => "wrong user name or password (check sentinel_username and sentinel_password)",
            None if password.is_empty() => {
                "this user does not exist or has a password (write redis://user:password@host, or without a user redis://:password@host)"
            }
            None => "wrong user name or password (in an address, write @ as %40)",
        }
        .to_owned()
    }

    /// Returns the name of the node for logs and errors, without the login. It must be the same in all
    /// clients.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the names of all nodes of the client, separated by commas.
    pub(crate) fn all_names(&self) -> &Arc<str> {
        &self.all_names
    }

    /// Prepares text from this server for errors and logs. The password is replaced, because a server can
    /// repeat it anywhere. Never pass our own words: the gap in a known sentence would reveal a password such
    /// as `redis`.
    pub(crate) fn printable(&self, text: &str) -> String {
        let pinned = self.login.as_ref().and_then(LoginSource::pinned_password);
        let passwords = [self.info.redis_settings().password(), pinned].into_iter().flatten();
        let hide = |text: String, password| text.replace(password, HIDDEN);
        printable(&passwords.filter(|password| !password.is_empty()).fold(text.to_owned(), hide))
    }

    pub(crate) fn hides_password_file(&self) -> bool {
        self.hides_password_file
    }

    /// Whether the operator states that this server keeps all data when it restarts.
    pub(crate) fn appendfsync_always(&self) -> bool {
        self.appendfsync_always
    }

    /// Returns the connect timeout of this node, if it has its own.
    pub(crate) fn connect_timeout(&self) -> Option<Duration> {
        self.connect_timeout
    }

    pub(crate) fn info(&self) -> &ConnectionInfo {
        &self.info
    }

    pub(crate) fn directory(&self) -> Option<&Directory> {
        self.directory.as_ref()
    }

    pub(crate) fn topology(&self) -> Topology {
        match self.directory().map(|directory| &directory.lookup) {
            None => Topology::FixedAddress,
            Some(Lookup::Name(_)) => Topology::Sentinels,
            Some(Lookup::Slot(_)) => Topology::Cluster,
        }
    }

    /// Returns the part of the Redis Cluster that is this node. `None` if the node is not in a cluster.
    pub(crate) fn cluster_part(&self) -> Option<&ClusterPart> {
        match &self.directory {
            Some(Directory { lookup: Lookup::Slot(part), .. }) => Some(part),
            _ => None,
        }
    }

    #[cfg(feature = "tls-no-provider")]
    pub(crate) fn tls(&self) -> Option<&Tls> {
        self.tls.as_ref()
    }

    /// Returns why a certificate file was unusable at the last connect to the server, or to one that names it.
    #[cfg(feature = "tls-no-provider")]
    pub(crate) fn tls_file_problem(&self) -> Option<String> {
        let hosts = self.directory.iter().flat_map(|directory| &directory.hosts);
        [self].into_iter().chain(hosts).find_map(|target| target.tls()?.file_problem())
    }

    /// Returns the settings for a member of a cluster whose certificate contains the configured name, not its
    /// own.
    #[cfg(feature = "tls-no-provider")]
    pub(crate) fn with_configured_name(&self) -> Option<Target> {
        Some(Target { tls: Some(self.tls.as_ref()?.with_configured_name()?), ..self.clone() })
    }
}
