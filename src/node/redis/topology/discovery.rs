//! Finds the server of a node, if its address can change: asks Sentinels or the members of a Redis Cluster
//! which server is the master, and keeps asking while the client is connected.
//!
//! After a failover, the former master can accept commands for a long time: for ten seconds, or until a
//! network failure ends. A client that still used it could renew its locks there, while other clients acquire
//! the same locks from the new master. So a client uses a server only while enough other servers name it, and
//! it asks each of them itself.
//!
//! **Why two clients never use two masters:** to use a new master, a client needs enough servers that name
//! it, and it must have been the master for [`SETTLED`]. To use the former master, a client needs enough
//! servers that have named it in the last [`CONFIRMED_FOR`]. "Enough" always includes a server that knows
//! about the failover, and it names one master at a time. So all clients leave the former master first.
//!
//! **Sentinels:** enough is a majority, because two majorities have a Sentinel in common. This does not
//! depend on how the failover began. An operator can start one at a Sentinel that reaches no other:
//! `SENTINEL FAILOVER` needs no votes. The others learn about it when the network works again. Until then,
//! this Sentinel alone names the new master. What a Sentinel reports about the others is no replacement: they
//! may answer its pings before they know what it knows, and `CKQUORUM` counts them until
//! `down-after-milliseconds` has passed. Sentinels that have split into groups report too small a size, so
//! all [listed](crate::node::redis::address::sentinels) ones count, even if they are silent.
//!
//! **A foreign Sentinel** can get a listed address. It names its own peers, and they are a majority for their
//! master. So a client only chooses a master that half of the listed Sentinels name, and leaves it if half of
//! them name another. Listed Sentinels that fall silent later cost no lock: that makes no master foreign.
//!
//! **Redis Cluster:** enough is `(N - 1) / 2` of the `N - 1` other masters. A replica needs the votes of more
//! than half of all masters, so at least one of them has voted, and learns the result within milliseconds.
//! The master itself does not count: it may be cut off together with the client. A cluster with one master
//! has no others, so a client that is cut off together with it does not notice a forced failover.
//! `CLUSTER FAILOVER TAKEOVER` needs no votes, so a client does not notice it if enough of the other masters
//! are cut off together with the client and the former master.

use std::time::Duration;

use tokio::time::{timeout, timeout_at};

use super::directory::{CONFIRMED_FOR, Group};
use super::votes::{self, Disagreement};
use crate::node::facts::SentinelFacts;
use crate::node::redis::address::lookup::{Address, Lookup};
use crate::node::redis::address::sentinels::ListedSentinels;
use crate::node::redis::address::target::{Directory, Target};
use crate::node::redis::context::NodeContext;
use crate::node::redis::messages::Notifications;
use crate::node::redis::progress::Step;
use crate::node::redis::timeouts::Timeouts;
use crate::node::redis::transport::handshake::{greet, link_to};
use crate::node::redis::transport::link::Link;
use crate::node::redis::transport::questions::HandshakeError;
use crate::protocol::time::Instant;
use crate::protocol::voter::Voter;
use crate::protocol::voter::facts::Promotion;
use crate::protocol::voter::messages::Greeting;
use crate::protocol::voter::takeover::SETTLED;
use crate::system::clock::{SystemClock, strict_timeout_at};

/// The rest is for clocks that run at different speeds.
const _: () = assert!(SETTLED.as_millis() >= CONFIRMED_FOR.as_millis() + 500);

/// The master that enough servers have named, and the connections to them.
pub(crate) struct ConfirmedMaster {
    pub(crate) address: Address,
    pub(crate) promotion: Promotion,
    group: Group,
}

impl ConfirmedMaster {
    /// Asks all servers of the directory at the same time. An error contains the reason of each server.
    async fn find(
        directory: &Directory,
        timeouts: Timeouts,
        notifications: &Notifications,
    ) -> Result<Self, HandshakeError> {
        let mut group = Group::new(directory, timeouts, notifications.any_lock().marker().concat().into());
        let found = async {
            loop {
                match group.settled_master() {
                    None if group.unheard.is_empty() => return None,
                    None => group.next_answer().await,
                    found => return found,
                }
            }
        };
        match timeout_at(timeouts.deadline(), found).await {
            Ok(Some((address, promotion))) => Ok(ConfirmedMaster { address, promotion, group }),
            _ => Err(group.error()),
        }
    }

    /// Returns `true` for the only master of a Redis Cluster.
    pub(crate) fn is_only_one(&self) -> bool {
        matches!(self.group.lookup, Lookup::Slot(_)) && self.group.size() == 1
    }

    /// Keeps asking whether the server is still the master. As soon as another server may be the master,
    /// returns the reason. Tells `confirmed_until` when the last confirmation ends.
    ///
    /// Poll this future before a reply of the server is processed. After a pause of this process, the future
    /// notices at once that the last confirmation is too old.
    pub(crate) async fn watch(&mut self, confirmed_until: impl Fn(Instant)) -> &'static str {
        while let Some(confirmed_at) = self.group.confirmed_at(&self.address) {
            let end = confirmed_at + CONFIRMED_FOR;
            confirmed_until(end);
            if strict_timeout_at(&SystemClock, end, self.group.next_answer()).await.is_none() {
                break;
            }
        }
        match self.group.lookup {
            Lookup::Name(_) => "no majority of the Sentinels confirms that this server is the master",
            Lookup::Slot(_) => {
                "too few other masters of the Redis Cluster confirm that this server is the master"
            }
        }
    }
}

/// The result of an attempt to connect.
pub(crate) struct Established {
    pub(crate) link: Link,
    /// `None` if the server has a fixed address.
    pub(crate) master: Option<ConfirmedMaster>,
    /// Why the address does not fit the Redis Cluster of the server. The link must then not be used.
    pub(crate) unfit: Option<String>,
}

/// Makes one attempt to connect to a node: finds its server first, if the address can change.
pub(crate) async fn establish(
    context: &NodeContext,
    voter: &mut Voter,
) -> Result<Established, HandshakeError> {
    let timeouts = context.timeouts.within(context.timeouts.max_attempt());
    let node = &context.wait_for_login(context.target.for_attempt(timeouts.hard_limit())).await?;
    let Some(directory) = node.directory() else {
        let (mut link, greeting) = link_to(node, timeouts, context).await?;
        if link.info.mode.as_deref() == Some("cluster") {
            let address = node.as_cluster();
            let unfit = Some(format!(
                "is a member of a Redis Cluster: write {address}?votes=3, or {address} if its other clients \
                 do, or if it has fewer than three masters (one address for the whole cluster, with your login)"
            ));
            return Ok(Established { link, master: None, unfit });
        }
        greet(&mut link, greeting, voter, timeouts, context).await?;
        link.confirm_route(timeouts).await?;
        return Ok(Established { link, master: None, unfit: None });
    };
    match link_to_master(node, directory, timeouts, context, voter).await? {
        // A stall of the servers outlasts a confirmation, although the master stays the same.
        Err(Unconfirmed(_)) if !timeouts.is_hard_limit => {
            link_to_master(node, directory, timeouts, context, voter).await?
        }
        result => result,
    }
    .map_err(|Unconfirmed(reason)| HandshakeError::Because(reason))
}

/// The confirmation of the master has ended during the handshake. Contains the reason.
struct Unconfirmed(String);

async fn link_to_master(
    node: &Target,
    directory: &Directory,
    timeouts: Timeouts,
    context: &NodeContext,
    voter: &mut Voter,
) -> Result<Result<Established, Unconfirmed>, HandshakeError> {
    let notifications = &context.notifications;
    node.progress().set(Step::Discovery);
    let mut master = ConfirmedMaster::find(directory, timeouts, notifications).await?;
    let (server, promotion) = (node.at(&master.address).map_err(HandshakeError::Because)?, master.promotion);
    let at_server = |reason: &str| format!("{}: {reason}", server.address());
    let failed_at_server = |error: HandshakeError| error.map_reason(at_server);
    let is_only_master = master.is_only_one();
    let linked = async {
        let (mut link, greeting) = link_to(&server, timeouts, context).await.map_err(failed_at_server)?;
        if link.info.other_role().is_some() {
            return Err(HandshakeError::Because(at_server("is no longer the master")));
        }
        let greeting = match &directory.lookup {
            Lookup::Name(_) => Greeting { promotion: Some(promotion), ..greeting },
            Lookup::Slot(part) => {
                let is_read_only = context.voter_settings().is_read_only;
                match votes::agree(part, &server, &mut link, timeouts, is_read_only).await {
                    Ok(()) => Greeting { is_only_master, ..greeting },
                    Err(Disagreement::Unfit(reason)) => return Ok((link, Some(reason))),
                    Err(Disagreement::Failed(error)) => return Err(error),
                }
            }
        };
        greet(&mut link, greeting, voter, timeouts, context).await.map_err(failed_at_server)?;
        Ok((link, None))
    };
    let (link, unfit) = tokio::select! {
        biased;
        reason = master.watch(drop) => return Ok(Err(Unconfirmed(at_server(reason)))),
        linked = linked => linked?,
    };
    Ok(Ok(Established { link, master: Some(master), unfit }))
}

/// Returns what the listed Sentinels of a node last reported, without asking them again.
pub(crate) async fn sentinel_facts(node: &Target, patience: Duration) -> SentinelFacts {
    let Some(Directory { lookup: Lookup::Name(master), .. }) = node.directory() else {
        return SentinelFacts::default();
    };
    // A client connects as soon as a majority agrees, so the other answers may still be missing.
    let _ = timeout(patience, master.reported.subscribe().wait_for(ListedSentinels::are_heard)).await;
    master.reported.borrow().facts()
}
