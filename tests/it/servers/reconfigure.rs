//! The procedures of docs/operations.md that change the servers or `max_ttl` while clients run, and the shortcuts that the page
//! warns of.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use harness::process::Directory;
use harness::turns::Turns;
use harness::{Cluster, SHORT_TTL, UnlessHeld, over, promptly, until};
use redlock_quorum::testing::{MemoryNodes, Partition};
use redlock_quorum::{AcquireError, FencingToken, LeaderHandle, Redlock, RedlockBuilder, RestartProtection};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::common::{all_vote, connected};
use crate::repository::tidy::read;

/// A client with the settings of one deployment.
struct Deployment {
    servers: Vec<usize>,
    settings: RedlockBuilder,
    redlock: Redlock,
}

impl Deployment {
    /// Steps 1 and 2. `list` is written as on the page: `A B D`.
    async fn start(cluster: &Cluster, list: &str, max_ttl: Duration) -> Self {
        let servers: Vec<_> =
            list.split_whitespace().map(|name| "ABCDE".find(name).expect("a server")).collect();
        let builder = over(servers.iter().map(|server| cluster.servers[*server].address()));
        let builder = builder.restart_protection(RestartProtection::Strict).ttl(SHORT_TTL).max_ttl(max_ttl);
        let redlock = builder.clone().wait_for_reconfigure().connect().await.expect("a majority runs");
        let running = servers.iter().filter(|server| cluster.servers[**server].is_running()).count();
        until("all servers can vote", async || redlock.diagnose().await.voting() == running).await;
        Deployment { servers, settings: builder, redlock }
    }

    /// The election of the README: an error ends it for good.
    fn campaign(&self, leaders: &Arc<Leaders>) -> JoinHandle<Result<(), AcquireError>> {
        let election = self.redlock.election("scheduler");
        let leaders = leaders.clone();
        tokio::spawn(async move {
            let lead = async |leader| {
                leaders.add(leader);
                pending::<()>().await;
            };
            election.run(lead).await
        })
    }

    /// Step 3.
    async fn end(self, candidate: JoinHandle<Result<(), AcquireError>>, leaders: &Leaders) {
        candidate.abort();
        let ended = candidate.await;
        assert!(ended.as_ref().is_err_and(|error| error.is_cancelled()), "{ended:?}");
        promptly(self.redlock.shutdown(SHORT_TTL)).await;
        // A handle would keep the connections of its client open.
        leaders.handles.lock().expect("no panic").retain(LeaderHandle::is_leader);
    }

    /// Both take turns with a plain lock.
    async fn compete_with(&self, rival: &Deployment) {
        let directory = Directory::new();
        let turns = Turns::open(directory.path());
        let compete = async |(number, client): (usize, &Deployment)| loop {
            let work = async |_lock| {
                let _turn = turns.begin(number);
                sleep(Duration::from_millis(50)).await;
            };
            client.redlock.mutex("busy").run(work).await.expect("plain locks do not pause");
        };
        let both_had_turns =
            until("turns of both clients", async || (0..2).all(|client| turns.checked().contains(&client)));
        tokio::select! {
            () = both_had_turns => {}
            _ = join_all([self, rival].into_iter().enumerate().map(&compete)) => {}
        }
        turns.checked();
    }

    /// Acquires a lock with each smallest quorum. Returns whether `rival` gets none of these locks.
    async fn excludes(&self, rival: &Deployment, cluster: &Cluster) -> bool {
        let count = self.servers.len();
        for quorum in (0..1_u32 << count).filter(|set| set.count_ones() as usize == count / 2 + 1) {
            let name = format!("{:?}{:?}{quorum}", self.servers, rival.servers).replace(' ', "");
            let (mutex, key) = (self.redlock.mutex(&name), format!("redlock:{name}"));
            let others =
                (0..count).filter(|index| quorum & (1 << index) == 0).map(|index| self.servers[index]);
            cluster.take(others.clone(), &key).await;
            let guard = promptly(mutex.acquire()).await.expect("a quorum is free");
            // After this, the other servers have refused the attempt, too.
            mutex.inspect().await.expect("all servers run");
            join_all(others.map(|server| cluster.servers[server].delete(&key))).await;
            let second =
                rival.redlock.mutex(&name).try_acquire().await.unless_held().expect("all servers run");
            if second.is_some() && !guard.remaining().is_zero() {
                return false;
            }
        }
        true
    }
}

/// Checks each new leader against the earlier ones.
#[derive(Default)]
struct Leaders {
    handles: Mutex<Vec<LeaderHandle>>,
    last_term: Mutex<Option<FencingToken>>,
}

impl Leaders {
    fn add(&self, leader: LeaderHandle) {
        let mut handles = self.handles.lock().expect("no panic");
        assert!(!handles.iter().any(LeaderHandle::is_leader), "two leaders");
        let before = self.last_term.lock().expect("no panic").replace(leader.term());
        assert!(Some(leader.term()) > before, "{} after {before:?}", leader.term());
        handles.push(leader);
    }

    async fn until_one_leads(&self, list: &str) {
        let leads = async || self.handles.lock().expect("no panic").iter().any(LeaderHandle::is_leader);
        until(&format!("a leader with {list}"), leads).await;
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Trouble {
    None,
    /// The server C dies before the first change.
    Dead,
    /// In each deployment, a server restarts while old and new clients run.
    Restarts,
    /// The first change is rolled back before its `reconfigure`.
    Aborted,
}

/// Deploys one list and `max_ttl` after the other, while old and new clients compete.
async fn follow_procedure(steps: &[(&str, Duration)], trouble: Trouble) {
    let mut cluster = Cluster::start(5).await;
    let leaders = Arc::new(Leaders::default());
    let mut old = Deployment::start(&cluster, steps[0].0, steps[0].1).await;
    let mut old_candidate = old.campaign(&leaders);
    leaders.until_one_leads(steps[0].0).await;
    if trouble == Trouble::Dead {
        cluster.servers[2].kill();
    }
    for (number, (list, max_ttl)) in steps.iter().enumerate().skip(1) {
        let new = Deployment::start(&cluster, list, *max_ttl).await;
        let new_candidate = new.campaign(&leaders);
        if trouble == Trouble::None {
            assert!(old.excludes(&new, &cluster).await, "two holders: {list}");
            assert!(new.excludes(&old, &cluster).await, "two holders: {list}");
            let early = new.redlock.fenced_mutex("account").try_acquire().await.unless_held();
            assert!(matches!(early, Err(AcquireError::NoQuorum(_))), "{list}: {early:?}");
        }
        old.compete_with(&new).await;
        if trouble == Trouble::Restarts {
            let server = &mut cluster.servers[new.servers[0]];
            server.type_in::<()>("SAVE").await;
            server.restart_with_its_data(&[]).await;
            all_vote(&new.redlock).await;
        }

        let left: Vec<_> =
            old.servers.iter().copied().filter(|server| !new.servers.contains(server)).collect();
        old.end(old_candidate, &leaders).await;
        if trouble != Trouble::Aborted || number > 1 {
            // Steps 4 and 5.
            connected(new.settings.clone()).await.reconfigure().await.expect("a majority runs");
            leaders.until_one_leads(list).await;
            for server in left.iter().map(|server| &cluster.servers[*server]) {
                if server.is_running() {
                    server.delete("redlock#node").await;
                }
            }
        }
        old = new;
        old_candidate = new_candidate;
    }
    old.end(old_candidate, &leaders).await;
}

/// Follows each row of the table on the page, and rolls it back.
async fn follow_table(trouble: Trouble) {
    let page = read("docs/operations.md");
    let rows: Vec<_> = page.lines().filter(|line| line.starts_with('|') && line.contains('→')).collect();
    assert_eq!(rows.len(), 5, "the rows of the table");
    let rows = rows.into_iter().filter(|row| row.contains("dead") == (trouble == Trouble::Dead));
    let followed = join_all(rows.map(async |row| {
        let lists: Vec<_> = row.split('|').nth(2).expect("a second column").split('→').collect();
        let order: &[usize] = if trouble == Trouble::Aborted { &[0, 1, 0] } else { &[0, 1, 2, 1, 0] };
        let steps: Vec<_> = order.iter().map(|place| (lists[*place], SHORT_TTL)).collect();
        follow_procedure(&steps, trouble).await;
    }));
    assert!(!followed.await.is_empty());
}

/// Guarantee: One holder
/// Guarantee: Increasing tokens
#[tokio::test]
async fn lengthy_servers_changed_as_documented_keep_one_holder() {
    follow_table(Trouble::None).await;
}

#[tokio::test]
async fn extra_lengthy_dead_server_replaced_as_documented_keeps_elections() {
    follow_table(Trouble::Dead).await;
}

#[tokio::test]
async fn extra_lengthy_restart_in_each_deployment_keeps_terms_increasing() {
    follow_table(Trouble::Restarts).await;
}

#[tokio::test]
async fn deployment_rolled_back_before_reconfigure_elects_again() {
    follow_table(Trouble::Aborted).await;
}

/// All clients stop for each move. A server that keeps its marker does not know that it has missed tokens.
#[tokio::test]
async fn extra_lengthy_moving_back_keeps_tokens_increasing_only_after_the_deletion() {
    join_all([true, false].map(async |deletes| {
        let cluster = Cluster::start(2).await;
        let mut tokens = Vec::new();
        for (list, other) in [("A", 1), ("B", 0), ("A", 1)] {
            let client = Deployment::start(&cluster, list, SHORT_TTL).await.redlock;
            client.reconfigure().await.expect("the server runs");
            tokens.push(client.fenced_mutex("a").acquire().await.expect("free").fencing_token());
            if deletes {
                cluster.servers[other].delete("redlock#node").await;
            }
        }
        assert_eq!(tokens.is_sorted(), deletes, "{tokens:?}");
    }))
    .await;
}

#[tokio::test]
async fn servers_changed_two_at_a_time_allow_two_holders() {
    let cluster = Cluster::start(5).await;
    let old = Deployment::start(&cluster, "A B C", SHORT_TTL).await;
    for list in ["A B D", "A B C D E"] {
        let new = Deployment::start(&cluster, list, SHORT_TTL).await;
        // The second try needs each of the free servers, and fails if one is slow.
        until(&format!("two holders with {list}"), async || !old.excludes(&new, &cluster).await).await;
    }
}

#[tokio::test]
async fn extra_lengthy_max_ttl_changed_as_documented_keeps_tokens_increasing() {
    let longer = SHORT_TTL + Duration::from_secs(1);
    let steps = [("A B C", SHORT_TTL), ("A B C", longer), ("A B C", SHORT_TTL)];
    let troubles = [Trouble::None, Trouble::Restarts, Trouble::Aborted];
    join_all(troubles.map(|trouble| follow_procedure(&steps, trouble))).await;
}

/// The only server loses its data while the holder is partitioned. Each client has a `ttl` and a `max_ttl`, in seconds.
async fn restart_gives_two_holders(holder: (u64, u64), waiter: (u64, u64)) -> bool {
    let nodes = MemoryNodes::like_production(1, 0);
    let [holder, waiter] = [holder, waiter].map(|(ttl, max_ttl)| {
        let builder = nodes.builder().ttl(Duration::from_secs(ttl)).max_ttl(Duration::from_secs(max_ttl));
        builder.restart_protection(RestartProtection::Strict).connect_lazy().expect("valid settings")
    });
    let first = holder.mutex("job").wait_forever().acquire().await.expect("free");
    nodes.partition(&holder, [0], Partition::CommandsLost);
    nodes.restart_empty(0);
    let _second =
        waiter.mutex("job").acquire_timeout(Duration::from_secs(60)).acquire().await.expect("expired");
    !first.remaining().is_zero()
}

/// A shorter `max_ttl` has the same deployments in reverse order.
/// Guarantee: Restart protection
#[tokio::test(start_paused = true)]
async fn max_ttl_changed_apart_from_ttl_keeps_one_holder() {
    for pair in [(10, 10), (10, 30), (30, 30)].windows(2) {
        assert!(!restart_gives_two_holders(pair[0], pair[1]).await, "{pair:?}");
        assert!(!restart_gives_two_holders(pair[1], pair[0]).await, "{pair:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn max_ttl_raised_with_ttl_allows_two_holders() {
    assert!(restart_gives_two_holders((30, 30), (10, 10)).await);
    // The same happens if the old `max_ttl` has reduced the `ttl`.
    assert!(!restart_gives_two_holders((30, 10), (30, 10)).await);
    assert!(restart_gives_two_holders((30, 30), (30, 10)).await);
}
