//! Runs one cell: starts new servers and the load, causes the event, and checks the outcome. A violation is a panic.

use std::time::Duration;

use harness::{Server, is_redis_6};
use tokio::time::sleep;

use crate::cells::{Cell, Deployment, Event};
use crate::clients::Clients;
use crate::readers::Readers;
use crate::servers::{Servers, Traffic};
use crate::{LOAD, events, shipped, slots};

/// Longer than the `ttl`, so that a lock that is no longer renewed is lost within this time.
const AFTERWARDS: Duration = Duration::from_secs(11);

/// Held locks survive a restart that takes at most this long: docs/guarantees.md#cost-of-a-failure.
const MAX_RESTART: Duration = Duration::from_secs(4);

/// The bounds for the whole load, for each node. They catch a client that spins or leaks connections. The commands
/// inside scripts count, too.
const MAX_DURING: Traffic = Traffic { commands: 3_500, connects: 200, open: 100 };
const MAX_AFTERWARDS: Traffic = Traffic { commands: 3_000, connects: 20, open: 100 };

/// Redis 6.2.6 reports a holder's own scripts as changes of its keys. So the holder checks each lock as often
/// as it may: about five times per second, with up to eight commands.
const ECHOES: u64 = shipped::PARTS as u64 * 5 * 8;

/// Returns the line for the report, or `None` if the server does not support the event.
pub(crate) async fn run(cell: Cell) -> Option<String> {
    if cell.1 == Event::AtomicMigration && !slots::has_atomic_migration(&Server::start().await).await {
        return None;
    }
    let mut servers = Servers::start(cell).await;
    events::prepare(cell, &mut servers).await;
    let mut clients = Clients::start(&[LOAD]);
    if cell.0 == Deployment::Shipped {
        clients.tell(&format!("parts {}", shipped::PARTS)).await;
    }
    if cell.1 == Event::Stalls && servers.masters().len() > 1 {
        clients.tell("patient scripts").await;
    }
    clients.tell(&format!("deploy {}", servers.nodes(cell))).await;
    clients.progress("at the start").await;
    let mut readers = Readers::start(cell, &servers.nodes(cell));
    if let Servers::Shipped(servers) = &servers {
        shipped::age_locks(servers).await;
    }
    // Each server must be able to vote.
    sleep(Duration::from_secs(13).saturating_sub(servers.uptime().await)).await;
    clients.progress("before the event").await;
    readers.progress("before the event").await;

    let before = servers.counters().await;
    if cell.1 != Event::StartWithOneDown {
        clients.tell("measure").await;
    }
    let restart = match &mut servers {
        Servers::Shipped(servers) => Some(shipped::cause(cell.1, servers, &mut clients, &mut readers).await),
        servers => events::cause(cell, servers, &mut clients).await,
    };
    let restart = restart.map(describe_restart).unwrap_or_default();
    clients.recovery("after the event").await;
    let recovered = servers.counters().await;
    sleep(AFTERWARDS).await;
    clients.progress("at the end").await;
    let at_the_end = servers.counters().await;
    let rwlock_holds = readers.progress("at the end").await;

    let measurements = clients.ask("measurements").await;
    if cell.keeps_locks() && !measurements.starts_with("lost 0/0 ") {
        panic!("a lock has ended: {measurements}{restart}");
    }
    let during = bounded(cell, recovered.since(&before), MAX_DURING, "during the event");
    let afterwards = bounded(cell, at_the_end.since(&recovered), MAX_AFTERWARDS, "afterwards");
    let commands = format!("commands {:4}→{:<4}", during.commands, afterwards.commands);
    let connects =
        format!("connects {:3}→{:<2}  open {:2}", during.connects, afterwards.connects, afterwards.open);
    Some(format!("{measurements}  {commands}  {connects}  rwlock {rwlock_holds:3}{restart}"))
}

/// A stalled disk or a busy machine can delay a restart so much that the library need not keep its locks.
fn describe_restart(longest: Duration) -> String {
    if longest <= MAX_RESTART {
        return format!("  restart {longest:.1?}");
    }
    format!("  restart {longest:.1?}, which is longer than the {MAX_RESTART:?} that the manual allows")
}

/// Returns the traffic for each node.
fn bounded(Cell(deployment, event): Cell, all: Traffic, max: Traffic, when: &str) -> Traffic {
    let listed = match deployment {
        Deployment::ThreeServers | Deployment::ClusterThreeVotes | Deployment::Shipped => 3,
        _ => 1,
    };
    let nodes = match event {
        Event::ReplaceServer => listed + 1,
        Event::AddServers => listed + 2,
        _ => listed,
    };
    let each =
        Traffic { commands: all.commands / nodes, connects: all.connects / nodes, open: all.open / nodes };
    let echoes = if deployment == Deployment::Shipped && is_redis_6() { ECHOES } else { 0 };
    let max = Traffic { commands: max.commands + echoes, ..max };
    let is_bounded = each.commands <= max.commands && each.connects <= max.connects && each.open <= max.open;
    assert!(is_bounded, "{when}, each node had {each:?}, but the bound is {max:?}");
    each
}
