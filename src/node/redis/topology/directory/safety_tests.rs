//! When a client may use a master. The servers are fakes, because real ones disagree only for moments.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use harness::promptly;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::{CONFIRMED_FOR, DirectoryServer, Group, LIST_LASTS, SETTLED};
use crate::node::redis::address::lookup::Address;
use crate::node::redis::context::NodeContext;
use crate::node::redis::safety_tests::{nodes, take_commands};
use crate::node::redis::topology::discovery::{self, Established};
use crate::node::redis::transport::questions::HandshakeError;
use crate::protocol::time::Instant;
use crate::protocol::voter::Voter;
use crate::protocol::voter::facts::Promotion;
use crate::protocol::voter::settings::RestartProtection;
use crate::system::clock::{Clock, SystemClock, sleep_until};
use crate::system::sync::lock;

const MINUTE: Duration = Duration::from_secs(60);

/// A server on the loopback interface. By default, it replies `OK`.
struct Fake {
    address: Address,
    replies: Mutex<Vec<(&'static str, String)>>,
    received: Mutex<Vec<(String, Instant)>>,
}

impl Fake {
    async fn start() -> Arc<Fake> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = local(listener.local_addr().expect("a bound listener").port());
        let fake = Arc::new(Fake { address, replies: Mutex::default(), received: Mutex::default() });
        let server = fake.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(server.clone().serve(client));
            }
        });
        fake
    }

    async fn serve(self: Arc<Self>, mut client: TcpStream) -> std::io::Result<()> {
        let mut bytes = Vec::new();
        while client.read_buf(&mut bytes).await? > 0 {
            let replies: String =
                take_commands(&mut bytes).iter().map(|command| self.reply_to(command)).collect();
            client.write_all(replies.as_bytes()).await?;
        }
        Ok(())
    }

    fn reply_to(&self, command: &str) -> String {
        lock(&self.received).push((command.to_owned(), SystemClock.now()));
        let replies = lock(&self.replies);
        let found = replies.iter().rfind(|(prefix, _)| command.starts_with(prefix));
        format!("{}\r\n", found.map_or("+OK", |(_, reply)| reply))
    }

    /// Sets the reply to all commands with this prefix, without its last newline. The latest match counts.
    fn on(&self, prefix: &'static str, reply: impl Into<String>) {
        lock(&self.replies).push((prefix, reply.into()));
    }

    /// Reports these masters, with equal shares of the slots. The first one has the tag `redlock`.
    fn lists(&self, masters: &[Arc<Fake>]) {
        let first_slot = |index| 16_384 * index / masters.len();
        let ranges = masters.iter().enumerate().map(|(index, master)| {
            let Address { host, port } = &master.address;
            let server = array([text(host), format!(":{port}"), text(&format!("id{port}"))]);
            array([format!(":{}", first_slot(index)), format!(":{}", first_slot(index + 1) - 1), server])
        });
        self.on("CLUSTER SLOTS", array(ranges));
        self.on("EXISTS", format!("-MOVED 2639 {}", masters[0].address));
    }

    fn reports(&self, View { master, age, epoch, quorum, others, flags }: View) {
        let fields = format!(
            "ip 127.0.0.1 port {master} flags {flags} role-reported-time {} config-epoch {epoch} \
             quorum {quorum} num-other-sentinels {others}",
            age.as_millis()
        );
        self.on("SENTINEL MASTER", array(fields.split(' ').map(text)));
    }

    fn fails(&self) {
        self.on("SENTINEL", "-ERR down");
    }

    fn has_stored_the_number(&self) -> bool {
        lock(&self.received).iter().any(|(command, _)| command.starts_with("SET {redlock}#votes"))
    }

    fn has_stored_a_copy(&self) -> bool {
        lock(&self.received).iter().any(|(command, _)| command.ends_with("}redlock#votes 3 NX"))
    }
}

fn local(port: u16) -> Address {
    Address { host: "127.0.0.1".to_owned(), port }
}

fn text(text: &str) -> String {
    format!("${}\r\n{text}", text.len())
}

fn array(parts: impl IntoIterator<Item = String>) -> String {
    let parts: Vec<_> = parts.into_iter().collect();
    format!("*{}\r\n{}", parts.len(), parts.join("\r\n"))
}

/// What a Sentinel reports.
#[derive(Clone, Copy)]
struct View {
    /// The port of the master. No test connects to it.
    master: u16,
    age: Duration,
    epoch: u64,
    quorum: usize,
    others: usize,
    flags: &'static str,
}

const AGREES: View = View { master: 1, age: MINUTE, epoch: 0, quorum: 1, others: 0, flags: "master" };
const DISAGREES: View = View { master: 2, ..AGREES };

async fn sentinels(views: &[View]) -> (Vec<Arc<Fake>>, Arc<NodeContext>) {
    let mut fakes = Vec::new();
    for view in views {
        let fake = Fake::start().await;
        fake.on("SENTINEL MYID", text(&fake.address.to_string()));
        fake.reports(*view);
        fakes.push(fake);
    }
    let node = node_listing(&fakes);
    (fakes, node)
}

/// Starts three Sentinels that know each other.
async fn group_of_three(view: View) -> Vec<Arc<Fake>> {
    let (fakes, _) = sentinels(&[View { others: 2, ..view }; 3]).await;
    for fake in &fakes {
        let peers = fakes.iter().filter(|peer| peer.address != fake.address).map(|peer| {
            let fields = format!("runid {} ip 127.0.0.1 port {}", peer.address, peer.address.port);
            array(fields.split(' ').map(text))
        });
        fake.on("SENTINEL SENTINELS", array(peers));
    }
    fakes
}

fn node_listing<'a>(sentinels: impl IntoIterator<Item = &'a Arc<Fake>>) -> Arc<NodeContext> {
    let hosts: Vec<_> = sentinels.into_iter().map(|fake| fake.address.to_string()).collect();
    node(&format!("redis+sentinel://{}/mymaster", hosts.join(",")))
}

/// Starts the masters of a healthy cluster, whose clients use one vote.
async fn cluster(size: usize) -> Vec<Arc<Fake>> {
    let masters = futures::future::join_all((0..size).map(|_| Fake::start())).await;
    for master in &masters {
        master.lists(&masters);
        master.on("GET", text("1"));
    }
    masters
}

fn node(address: &str) -> Arc<NodeContext> {
    nodes(&[address], RestartProtection::Off).remove(0)
}

async fn establish(node: &NodeContext) -> Result<Established, HandshakeError> {
    discovery::establish(node, &mut Voter::new(node.voter_settings())).await
}

fn node_at(member: &Fake) -> Arc<NodeContext> {
    node(&format!("redis+cluster://{}", member.address))
}

/// Returns when each server has answered.
async fn ask_all(node: &NodeContext) -> Group {
    let directory = node.target.directory().expect("no fixed address");
    let mut group =
        Group::new(directory, node.timeouts, node.notifications.any_lock().marker().concat().into());
    while !group.unheard.is_empty() {
        promptly(group.next_answer()).await;
    }
    group
}

async fn master_of(views: &[View]) -> Option<(Address, Promotion)> {
    ask_all(&sentinels(views).await.1).await.settled_master()
}

#[tokio::test]
async fn half_of_the_sentinels_confirm_no_master() {
    assert_eq!(master_of(&[AGREES, AGREES, DISAGREES, DISAGREES]).await, None);
    assert!(master_of(&[AGREES, AGREES, AGREES, DISAGREES]).await.is_some());
}

#[tokio::test]
async fn foreign_sentinel_beside_silent_ones_confirms_no_master() {
    let (own, foreign) = (group_of_three(AGREES).await, group_of_three(DISAGREES).await);
    own.iter().for_each(|sentinel| sentinel.fails());
    let group = ask_all(&node_listing([&own[0], &own[1], &foreign[0]])).await;
    assert_eq!(group.settled_master(), None);
    assert!(
        group.reason().starts_with("at least half of the 3 Sentinels in the address"),
        "{}",
        group.reason()
    );
}

#[tokio::test]
async fn masters_with_as_many_listed_sentinels_are_not_used() {
    let (own, foreign) = (group_of_three(AGREES).await, group_of_three(DISAGREES).await);
    let group = ask_all(&node_listing([&own[0], &foreign[0]])).await;
    assert_eq!(group.settled_master(), None);
    assert_eq!([1, 2].map(|port| group.confirmed_at(&local(port))), [None; 2]);

    let group = ask_all(&node_listing([&own[0], &own[1], &foreign[0]])).await;
    assert_eq!(group.settled_master().map(|(master, _)| master), Some(local(1)));
}

/// The leader of a failover names the former master until it has told all replicas.
#[tokio::test]
async fn one_of_two_listed_sentinels_delays_no_failover() {
    let leads =
        |sentinel: &Fake| sentinel.reports(View { flags: "master,failover_in_progress", ..DISAGREES });
    for lags in [leads, Fake::fails] {
        let own = group_of_three(AGREES).await;
        lags(&own[0]);
        assert!(ask_all(&node_listing(&own[..2])).await.settled_master().is_some());
    }
}

#[tokio::test]
async fn master_stays_confirmed_when_the_listed_sentinel_fails() {
    let own = group_of_three(AGREES).await;
    let mut group = ask_all(&node_listing(&own[..1])).await;
    own[0].fails();
    while group.listed_answers().count() > 0 {
        promptly(group.next_answer()).await;
    }
    assert!(group.confirmed_at(&local(1)).is_some());
}

/// `r` rejects the login, `d` is down, and `a` answers. Each of the last kind knows all others.
#[tokio::test]
async fn login_is_rejected_only_if_no_majority_can_accept_it() {
    for (states, is_rejected) in [
        ("r", true),
        ("rrd", true),
        ("rra", true),
        ("ra", true),
        ("rd", false),
        ("rdd", false),
        ("rda", false),
    ] {
        let (fakes, node) = sentinels(&vec![View { others: states.len() - 1, ..AGREES }; states.len()]).await;
        for (fake, state) in fakes.iter().zip(states.chars()) {
            match state {
                'r' => fake.on("HELLO", "-WRONGPASS invalid username-password pair"),
                'd' => fake.on("HELLO", "-ERR max number of clients reached"),
                _ => {}
            }
        }
        assert_eq!(ask_all(&node).await.error().is_login_rejected(), is_rejected, "{states}");
    }
}

/// A Sentinel that has just started knows no others.
#[tokio::test]
async fn largest_reported_group_of_sentinels_counts() {
    assert_eq!(master_of(&[View { others: 4, ..AGREES }, AGREES]).await, None);
    assert_eq!(master_of(&[View { quorum: 2, ..AGREES }]).await, None);
}

#[tokio::test]
async fn sentinel_with_two_addresses_confirms_once() {
    let (fakes, node) = sentinels(&[View { others: 2, ..AGREES }; 2]).await;
    for fake in &fakes {
        fake.on("SENTINEL MYID", text("same"));
    }
    assert_eq!(ask_all(&node).await.settled_master(), None);
}

#[tokio::test]
async fn master_must_be_settled_for_a_majority_of_the_sentinels() {
    assert_eq!(master_of(&[AGREES, View { age: SETTLED / 2, ..AGREES }, DISAGREES]).await, None);
}

#[tokio::test]
async fn promotion_is_the_latest_that_has_settled_on_this_master() {
    let views = [
        View { epoch: 1, ..AGREES },
        View { epoch: 2, ..AGREES },
        View { epoch: 1, ..AGREES },
        View { epoch: 3, age: Duration::ZERO, ..AGREES },
        View { epoch: 4, ..DISAGREES },
    ];
    assert_eq!(master_of(&views).await, Some((local(1), Promotion { age: MINUTE - SETTLED, epoch: 2 })));
}

/// The master can be replaced while the reply is on its way.
#[tokio::test]
async fn confirmation_counts_from_its_question() {
    let (sentinels, of_sentinel) = sentinels(&[AGREES]).await;
    let masters = cluster(2).await;
    for (server, node, master) in [
        (&sentinels[0], of_sentinel, local(1)),
        (&masters[1], node_at(&masters[1]), masters[0].address.clone()),
    ] {
        let received_at = || lock(&server.received).last().expect("a question").1;
        let mut group = ask_all(&node).await;
        assert!(group.confirmed_at(&master).expect("confirmed") <= received_at());
        // In a cluster, the second question is another command.
        promptly(group.next_answer()).await;
        assert!(group.confirmed_at(&master).expect("confirmed") <= received_at());
    }
}

#[tokio::test]
async fn master_of_a_cluster_needs_half_of_the_other_masters() {
    for (size, needed) in [(2, 1), (3, 1), (4, 1), (5, 2), (6, 2)] {
        for confirming in [needed - 1, needed] {
            let masters = cluster(size).await;
            let mut after_failover = masters.clone();
            after_failover[0] = Fake::start().await;
            for master in &masters[1 + confirming..] {
                master.lists(&after_failover);
            }
            let confirmed = ask_all(&node_at(&masters[0])).await.confirmed_at(&masters[0].address);
            assert_eq!(confirmed.is_some(), confirming == needed, "{confirming} of {size}");
        }
    }
}

#[tokio::test]
async fn member_that_no_longer_names_the_master_ends_its_confirmation() {
    for is_down in [false, true] {
        let masters = cluster(2).await;
        let mut group = ask_all(&node_at(&masters[1])).await;
        assert!(group.confirmed_at(&masters[0].address).is_some());
        masters[1].lists(&[Fake::start().await, masters[1].clone()]);
        if is_down {
            masters[1].on("EXISTS", "-CLUSTERDOWN The cluster is down");
        }
        promptly(group.next_answer()).await;
        assert_eq!(group.confirmed_at(&masters[0].address), None, "down: {is_down}");
    }
}

/// A cluster that has grown needs more confirmations.
#[tokio::test]
async fn old_list_of_masters_is_read_again() {
    let masters = cluster(5).await;
    let node = node_at(&masters[1]);
    let directory = node.target.directory().expect("a cluster");
    let target = directory.hosts[0].clone();
    let mut member =
        DirectoryServer { target, address: String::new(), is_configured: true, connection: None, list: None };
    for size in [3, 5] {
        masters[1].lists(&masters[..size]);
        let answer = member.ask(&directory.lookup, b"key", node.timeouts).await.expect("an answer");
        assert_eq!(answer.group_size, size);
        let earlier = Instant::from_nanos(answer.asked_at.as_nanos() - LIST_LASTS.as_nanos() as u64);
        member.list.as_mut().expect("a list").answer.asked_at = earlier;
    }
}

#[tokio::test]
async fn other_cluster_at_the_address_of_a_former_member_is_ignored() {
    let (silent, other) = (Fake::start().await, cluster(1).await);
    let node = node_at(&silent);
    let part = node.target.cluster_part().expect("a cluster");
    lock(&part.known_masters).push(("former".to_owned(), other[0].address.clone()));
    assert_eq!(ask_all(&node).await.settled_master(), None);
}

/// As after a pause of the process: no reply of the master may be processed before the next answer.
#[tokio::test]
async fn expired_confirmation_ends_the_connection_at_once() {
    let established = establish(&node_at(&cluster(1).await[0])).await.expect("confirmed");
    let mut master = established.master.expect("a cluster");
    sleep_until(&SystemClock, SystemClock.now() + CONFIRMED_FOR).await;
    assert!(master.watch(drop).now_or_never().is_some());
}

async fn promoted_master() -> Arc<Fake> {
    let master = cluster(1).await.remove(0);
    master.on("INFO", text("role:master\r\nrun_id:new\r\nmaster_replid:new\r\nsecond_repl_offset:1"));
    master
}

async fn refusal(node: &NodeContext) -> String {
    establish(node).await.err().expect("the master must not be used").reason().to_owned()
}

/// Until then, the former master may have granted locks.
#[tokio::test]
async fn promotion_in_a_cluster_counts_only_when_it_has_settled() {
    let master = promoted_master().await;
    let stored = |age: Duration| array([format!(":{}", age.as_millis()), ":1".to_owned()]);
    master.on("EVAL ", stored(SETTLED / 2));
    assert!(refusal(&node_at(&master)).await.contains("was promoted less than 2 s ago"));
    master.on("EVAL ", stored(SETTLED));
    assert!(establish(&node_at(&master)).await.is_ok());
}

#[tokio::test]
async fn unknown_number_of_votes_is_no_agreement() {
    let master = cluster(1).await.remove(0);
    master.on("GET", "-NOPERM no permissions to access a key");
    assert!(refusal(&node_at(&master)).await.contains("cannot read {redlock}#votes"));

    let importing = Fake::start().await;
    importing.on("GET", "_");
    master.on("GET", format!("-ASK 2639 {}", importing.address));
    assert!(refusal(&node_at(&master)).await.contains("cannot store {redlock}#votes"));
}

#[tokio::test]
async fn copy_of_the_votes_is_stored_only_if_the_key_says_three() {
    for (option, key, is_copied) in [
        ("?votes=3", text("3"), true),
        ("", text("1"), false),
        ("?votes=3", "-LOADING wait".to_owned(), false),
    ] {
        let masters = cluster(3).await;
        for master in &masters {
            master.on("GET", text("3"));
        }
        masters[0].on("GET {redlock}#votes", &key);
        let established = establish(&node(&format!("redis+cluster://{}{option}", masters[0].address))).await;
        assert_eq!(established.expect("agreed").unfit, None);
        assert_eq!(masters.iter().any(|master| master.has_stored_a_copy()), is_copied, "{key}");
    }
}

/// The first master has the key and one copy, and has lost both.
#[tokio::test]
async fn one_vote_is_stored_only_if_the_copies_are_missing() {
    const DOWN: &str = "-LOADING wait";
    const DENIED: &str = "-NOPERM no permissions to access a key";
    let three = &*text("3");
    for (copies, is_stored) in [
        (["_", "_"], true),
        (["_", DOWN], true),
        ([DENIED, DENIED], true),
        ([DOWN, DOWN], false),
        (["_", three], false),
        ([three, DOWN], false),
    ] {
        let masters = cluster(3).await;
        for (master, reply) in masters.iter().zip(["_", copies[0], copies[1]]) {
            master.on("GET", reply);
        }
        let unfit = establish(&node_at(&masters[0])).await.ok().and_then(|established| established.unfit);
        assert_eq!(masters[0].has_stored_the_number(), is_stored, "{copies:?}");
        assert_eq!(unfit.is_some_and(|why| why.contains("with votes=3")), copies.contains(&three));
    }
}

#[tokio::test]
async fn copies_do_not_concern_another_hash_tag() {
    let master = cluster(1).await.remove(0);
    master.on("GET", text("3"));
    master.on("GET {shop}#votes", "_");
    let reason = refusal(&node(&format!("redis+cluster://{}/shop", master.address))).await;
    assert!(reason.ends_with("it was deleted at once"), "{reason}");
}

#[tokio::test]
async fn reconnect_waits_for_the_key_only_while_the_cluster_is_down() {
    let master = cluster(1).await.remove(0);
    let node = node_at(&master);
    assert_eq!(establish(&node).await.expect("agreed").unfit, None);
    for (reply, connects) in [("The cluster is down", false), ("Hash slot not served", true)] {
        master.on("GET {redlock}#votes", format!("-CLUSTERDOWN {reply}"));
        assert_eq!(establish(&node).await.is_ok(), connects, "{reply}");
    }
}

#[tokio::test]
async fn reconnect_notices_another_number_of_votes() {
    let master = cluster(1).await.remove(0);
    let node = node_at(&master);
    assert_eq!(establish(&node).await.expect("agreed").unfit, None);
    master.on("GET", text("3"));
    assert!(establish(&node).await.expect("connected").unfit.is_some());
}
