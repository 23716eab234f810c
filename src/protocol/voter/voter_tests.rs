//! The timing of one voter. Each test plays the connection, and says when a reply arrives.

use std::time::Duration;

use super::facts::Promotion;
use super::messages::Check;
use super::model::{Policy, ServerModel, Statistics};
use super::readiness::Use;
use super::settings::RestartProtection;
use super::wait::{Loss, WaitCause};
use super::witness::Replacement;
use super::*;
use crate::protocol::ledger::{Judgment, LedgerId, RecordWindow};
use crate::protocol::store::Store;
use crate::protocol::time::{Drift, Ttl};
use crate::protocol::wire::{Key, LeaseId, Refusal, Usage, Value};

/// `max_ttl` of 10 s, and its drift allowance.
const WAIT: u64 = 10_102;
const LEFT_WITHIN: u64 = 5_000;
/// The time of the server when that of the client is 0.
const SERVER_AGE: Duration = Duration::from_secs(3_600);

const LOOK: Output = Output::Ask(Check::Look { replacement: None, is_full: false });
const FULL_LOOK: Output = Output::Ask(Check::Look { replacement: None, is_full: true });
const QUICK: Output = Output::Ask(Check::Quick);

fn at(millis: u64) -> Instant {
    Instant::from_nanos(millis * 1_000_000)
}

fn settings() -> VoterSettings {
    VoterSettings::new(RestartProtection::Strict, Ttl::from_millis(10_000), Drift::DEFAULT)
}

/// An old master that never had a replica.
fn master(run_id: &str, history: &str) -> ServerFacts {
    ServerFacts {
        run_id: Some(run_id.into()),
        replication: Replication { id: Some(history.into()), ..Replication::default() },
        uptime: Some(SERVER_AGE),
        always_master: true,
        has_never_replicated: true,
        ..ServerFacts::default()
    }
}

fn with_replica(mut server: ServerFacts) -> ServerFacts {
    server.replication.has_backlog = true;
    server
}

fn promoted(run_id: &str, history: &str, former_history: &str) -> ServerFacts {
    let mut server = with_replica(master(run_id, history));
    server.replication.former_id = Some(former_history.into());
    ServerFacts { always_master: false, has_never_replicated: false, ..server }
}

/// A voter, and a server with an old witness in a clean ledger. It can evict all keys.
struct Stage {
    voter: Voter,
    server: ServerFacts,
    store: Store,
    statistics: Statistics,
    /// What the server answers to [`Output::DateMaster`].
    date: Option<Promotion>,
    witnesses: u128,
}

impl Stage {
    fn new(settings: VoterSettings, server: ServerFacts) -> Stage {
        let (voter, store, statistics) = (Voter::new(settings), Store::default(), Statistics::default());
        let mut stage = Stage { voter, server, store, statistics, date: None, witnesses: 0 };
        let mut model = stage.model(0);
        model.replace(Replacement { database: 0, overwrites: true }, LeaseId(0), Instant::default());
        model.declare_clean(b"");
        stage
    }

    fn connected(server: ServerFacts) -> Stage {
        let mut stage = Stage::new(settings(), server);
        stage.connect(0);
        stage
    }

    fn model(&mut self, now: u64) -> ServerModel<'_> {
        let (facts, statistics) = (self.server.clone(), self.statistics);
        let (time, policy) = (at(now) + SERVER_AGE, Policy::AllKeys);
        ServerModel { store: &mut self.store, namespace: "", time, facts, statistics, policy }
    }

    fn tell(&mut self, now: u64, input: Input) -> Vec<Output> {
        let mut out = Vec::new();
        self.voter.handle(at(now), input, &mut out);
        out
    }

    /// Lets the server execute a question, whose reply arrives at once.
    fn answer(&mut self, now: u64, question: &Output) -> Vec<Output> {
        let Output::Ask(check) = question else { return self.tell(now, Input::Dated(self.date)) };
        if let Check::Look { replacement: Some(replacement), .. } = check {
            self.witnesses += 1;
            let id = LeaseId(self.witnesses);
            self.model(now).replace(*replacement, id, at(now) + SERVER_AGE);
        }
        let reply = self.model(now).read(check);
        self.tell(now, Input::Checked(reply))
    }

    /// Answers all questions that follow from an input. Returns the other outputs.
    fn play(&mut self, now: u64, input: Input) -> Vec<Output> {
        let mut out = self.tell(now, input);
        while let Some(next) =
            out.iter().position(|output| matches!(output, Output::Ask(_) | Output::DateMaster))
        {
            let question = out.remove(next);
            out.extend(self.answer(now, &question));
        }
        self.store_verdicts(now, out)
    }

    /// Lets the server execute each [`Output::Store`]. Returns the other outputs.
    fn store_verdicts(&mut self, now: u64, mut out: Vec<Output>) -> Vec<Output> {
        out.retain(|output| {
            let Output::Store(judgment) = output else { return true };
            self.model(now).store_verdict(judgment);
            false
        });
        out
    }

    fn greeting(&mut self, now: u64) -> Input {
        let (server, look) = (self.server.clone(), Some(self.model(now).look()));
        Input::Connected(Box::new(Greeting { server, look, opened_at: at(now), ..Greeting::default() }))
    }

    fn connect(&mut self, now: u64) -> Vec<Output> {
        self.tell(now, Input::Disconnected);
        let greeting = self.greeting(now);
        self.play(now, greeting)
    }

    /// Wakes the voter whenever it asks, until `end`. Returns when it has probed.
    fn probes_until(&mut self, end: u64, holds_locks: bool) -> Vec<u64> {
        let mut times = Vec::new();
        while self.voter.wake_at() <= at(end) {
            let now = self.voter.wake_at().as_nanos() / 1_000_000;
            times.extend(self.play(now, Input::Tick { holds_locks }).contains(&Output::Probe).then_some(now));
        }
        times
    }

    fn probed(&mut self, began_at: u64, found: &ServerFacts) -> Vec<Output> {
        self.tell(began_at, Input::Probed { began_at: at(began_at), found: Some(found.replication.clone()) })
    }

    fn from(&self, purpose: Use) -> Instant {
        self.voter.readiness().for_use(purpose).from
    }

    fn flush(&mut self) {
        (self.store, self.statistics.was_flushed) = (Store::default(), true);
    }

    fn evict_ledger(&mut self, namespace: &str) {
        self.store.evict_ledger(namespace.as_bytes());
        self.statistics.evicted_keys += 1;
    }

    fn verdict(&self, namespace: &str) -> Option<Verdict> {
        self.store.header(namespace.as_bytes())?.verdict
    }

    /// Lets the server grant a lock in the namespace `other`, whose ledger must not be clean.
    fn grant(&mut self, now: u64) -> Doubt {
        self.model(now).date(&acquire(), &Answer::Granted).expect("a doubt")
    }

    fn counts(&self, now: u64, doubt: Doubt) -> bool {
        !self.voter.weigh(at(now), &acquire(), Answer::Granted.into(), doubt).is_not_a_vote()
    }
}

fn acquire() -> Command {
    Command::Acquire { key: Key::of_lock("other", b"k"), value: Value::from_wire(b"v"), ttl: Ttl::ZERO }
}

fn doubted(doubt: Doubt) -> Input {
    Input::Doubted(acquire().key().clone(), doubt)
}

fn dated(age: u64) -> Option<Promotion> {
    Some(Promotion { age: Duration::from_millis(age), epoch: 7 })
}

// ── checks ─────────────────────────────────────────────────────────────────────────────────────────────────

#[test]
fn old_master_with_a_witness_gets_no_further_question() {
    let mut stage = Stage::new(settings(), master("a", "r"));
    let greeting = stage.greeting(0);
    assert_eq!(stage.tell(0, greeting), []);
    assert_eq!(stage.from(Use::Plain), at(0));
}

/// Guarantee: Restart protection
#[test]
fn quick_check_counts_only_if_it_arrives_soon_after_a_look() {
    for (arrival, expected) in [(110, Output::Deliver), (111, LOOK)] {
        let mut stage = Stage::connected(master("a", "r"));
        assert_eq!(stage.tell(100, Input::VotesSent), [LOOK], "no vote relies on the handshake");
        assert_eq!(stage.answer(100, &LOOK), [Output::Deliver]);
        assert_eq!(stage.tell(104, Input::VotesSent), [QUICK]);
        assert_eq!(stage.answer(arrival, &QUICK), [expected]);
    }
}

#[test]
fn slow_connection_gets_no_quick_check() {
    let mut stage = Stage::connected(master("a", "r"));
    stage.tell(100, Input::VotesSent);
    stage.answer(103, &LOOK);
    assert_eq!(stage.tell(103, Input::VotesSent), [LOOK]);
}

/// Guarantee: Restart protection
#[test]
fn loss_behind_a_quick_check_delivers_nothing_before_its_wait_has_begun() {
    let losses: [fn(&mut Stage); 2] = [Stage::flush, |stage| stage.evict_ledger("")];
    for lose in losses {
        let mut stage = Stage::connected(master("a", "r"));
        stage.play(100, Input::VotesSent);
        lose(&mut stage);
        assert_eq!(stage.tell(101, Input::VotesSent), [QUICK]);
        assert_eq!(stage.answer(101, &QUICK), [LOOK]);
        let replace = stage.answer(102, &LOOK).remove(0);
        assert!(matches!(stage.answer(103, &replace)[..], [Output::Store(_), Output::Deliver]));
        for purpose in [Use::Plain, Use::Fenced] {
            let wait = stage.voter.readiness().for_use(purpose);
            assert_eq!((wait.from, wait.cause), (at(103 + WAIT), WaitCause::Witness(Loss::Seen)));
        }
    }
}

#[test]
fn look_before_the_replacement_asks_for_no_second_one() {
    let mut stage = Stage::connected(master("a", "r"));
    stage.flush();
    assert_eq!([stage.tell(1, Input::VotesSent), stage.tell(2, Input::VotesSent)], [[LOOK], [LOOK]]);
    let replace = stage.answer(3, &LOOK).remove(0);
    assert_eq!(stage.answer(4, &LOOK), []);
    assert!(matches!(stage.answer(5, &replace)[..], [Output::Store(_), Output::Deliver]));
}

#[test]
fn idle_client_replaces_the_witness_so_that_its_next_try_works() {
    let mut stage = Stage::connected(master("a", "r"));
    stage.flush();
    stage.probes_until(60_000, false);
    assert!((at(5_000 + WAIT - 1)..=at(5_000 + WAIT)).contains(&stage.from(Use::Plain)));
}

/// The statistics do not show `DEL`.
/// Guarantee: Restart protection
#[test]
fn missing_witness_is_a_first_use_only_for_a_new_client() {
    for (was_connected, votes_from) in [(false, 50), (true, 50 + WAIT)] {
        let mut stage = Stage::new(settings(), master("a", "r"));
        if was_connected {
            stage.connect(0);
        }
        stage.store = Store::default();
        stage.connect(50);
        assert_eq!([stage.from(Use::Plain), stage.from(Use::Fenced)], [at(votes_from), at(50 + WAIT)]);
    }
}

#[test]
fn refused_witness_refuses_the_held_votes() {
    let mut stage = Stage::connected(master("a", "r"));
    stage.tell(1, Input::VotesSent);
    assert_eq!(
        stage.tell(2, Input::Checked(CheckReply::Busy(Refusal::Busy))),
        [Output::Refuse(Refusal::Busy)]
    );
    let refused = stage.voter.readiness().without_witness(at(2));
    assert!(at(2) < refused.for_use(Use::Plain).from.min(refused.for_use(Use::Fenced).from));
    assert_eq!(stage.tell(3, Input::VotesSent), [LOOK]);
}

#[test]
fn evicted_keys_cost_no_wait_while_the_ledger_stays() {
    let mut stage = Stage::connected(master("a", "r"));
    stage.statistics.evicted_keys = 1;
    assert_eq!(stage.play(100, Input::VotesSent), [Output::Deliver]);
    assert_eq!([stage.from(Use::Plain), stage.from(Use::Fenced)], [at(0); 2]);
}

/// Guarantee: Restart protection
#[test]
fn restart_behind_a_proxy_ends_the_connection_and_begins_a_full_wait() {
    let mut stage = Stage::connected(master("a", "r"));
    stage.server = master("b", "s");
    assert_eq!(stage.play(100, Input::VotesSent), [Output::Leave(Departure::OtherProcess)]);
    stage.connect(200);
    assert_eq!(stage.from(Use::Plain), at(200 + WAIT));
}

#[test]
fn successor_of_an_unfit_server_waits_in_full() {
    let mut stage = Stage::new(settings(), master("b", "s"));
    stage.tell(0, Input::Unfit(master("a", "r")));
    stage.connect(50_000);
    assert_eq!(stage.from(Use::Plain), at(50_000 + WAIT));
}

// ── verdicts ───────────────────────────────────────────────────────────────────────────────────────────────

/// Guarantee: Restart protection
#[test]
fn ledger_is_judged_only_by_a_full_look_behind_its_answer() {
    let mut stage = Stage::connected(master("a", "r"));
    let first = stage.grant(1);
    assert_eq!(stage.play(1, doubted(first)), [Output::Deliver]);
    assert_eq!((stage.verdict("other"), stage.counts(1, first)), (Some(Verdict::Clean), true));

    stage.evict_ledger("other");
    assert_eq!(stage.tell(100, Input::VotesSent), [LOOK]);
    let second = stage.grant(100);
    assert_eq!(stage.tell(100, doubted(second)), [FULL_LOOK], "the earlier statistics miss the eviction");
    assert_eq!(stage.tell(100, doubted(second)), [], "the look in flight is behind this answer, too");
    assert_eq!(stage.answer(101, &LOOK), []);
    let (namespace, ledger) = (Some(acquire().key().clone()), second.id.expect("the vote has begun it"));
    let judgment = Judgment { namespace, ledger, verdict: Verdict::Unclean };
    assert_eq!(stage.answer(102, &FULL_LOOK), [Output::Store(judgment), Output::Deliver]);
    assert!(!stage.counts(102, second));
}

#[test]
fn new_client_judges_its_own_ledger_in_the_handshake() {
    for (evicted_keys, verdict) in [(0, Verdict::Clean), (1, Verdict::Unclean)] {
        let mut stage = Stage::new(settings(), master("a", "r"));
        (stage.store, stage.statistics.evicted_keys) = (Store::default(), evicted_keys);
        stage.connect(0);
        assert_eq!(stage.verdict(""), Some(verdict));
    }
}

#[test]
fn client_without_info_or_protection_stores_no_verdict_and_takes_the_ledger_as_clean() {
    let without_info = ServerFacts { missing: Some(Missing::Info), ..ServerFacts::default() };
    let off = VoterSettings { protection: RestartProtection::Off, ..settings() };
    for (settings, server) in [(settings(), without_info), (off, master("a", "r"))] {
        let mut stage = Stage::new(settings, server);
        stage.connect(0);
        stage.evict_ledger("other");
        let doubt = stage.grant(1);
        assert_eq!(stage.tell(1, doubted(doubt)), []);
        assert!(stage.counts(1, doubt));
        // Only `off` also ignores the verdict of another client.
        assert_eq!(stage.counts(1, Doubt { is_judged: true, ..doubt }), !settings.is_protected());
    }
}

#[test]
fn read_only_client_judges_but_stores_no_verdict() {
    let mut stage = Stage::new(VoterSettings { is_read_only: true, ..settings() }, master("a", "r"));
    stage.connect(0);
    stage.evict_ledger("other");
    let doubt = stage.grant(1);
    assert_eq!(stage.tell(1, doubted(doubt)), [FULL_LOOK]);
    assert!(stage.voter.must_hold(&acquire(), &Answer::Granted));
    assert_eq!(stage.answer(2, &FULL_LOOK), [Output::Deliver]);
    assert!(!stage.counts(2, doubt));
}

/// Guarantee: One run of a job
#[test]
fn stored_verdict_survives_a_reset_of_the_statistics_and_a_late_judgment() {
    let mut stage = Stage::connected(master("a", "r"));
    stage.evict_ledger("other");
    let doubt = stage.grant(1);
    stage.play(1, doubted(doubt));
    (stage.server, stage.statistics) = (master("b", "s"), Statistics::default());
    stage.connect(2);
    let doubt = stage.grant(3);
    assert_eq!((stage.tell(3, doubted(doubt)), stage.counts(3, doubt)), (vec![], false));

    let (namespace, ledger) = (Some(acquire().key().clone()), doubt.id.expect("a vote has begun it"));
    let late = Judgment { namespace, ledger, verdict: Verdict::Clean };
    stage.model(4).store_verdict(&late);
    assert_eq!(stage.verdict("other"), Some(Verdict::Unclean));
    stage.evict_ledger("other");
    stage.grant(5);
    stage.model(5).store_verdict(&late);
    assert_eq!(stage.verdict("other"), None, "it was meant for the former ledger");
}

fn unclean(age: u64) -> Doubt {
    Doubt { age: Duration::from_millis(age), id: Some(LedgerId(1)), is_judged: true }
}

/// Guarantee: Restart protection
#[test]
fn vote_of_an_unclean_ledger_counts_from_the_age_of_max_ttl() {
    let voter = Stage::connected(master("a", "r")).voter;
    for (age, votes_from) in [(0, Some(500 + WAIT)), (9_000, Some(500 + 1_012)), (10_000, None)] {
        let answer = voter.weigh(at(500), &acquire(), Answer::Granted.into(), unclean(age));
        assert_eq!(answer, NodeAnswer { reply: Answer::Granted, votes_from: votes_from.map(at) }, "{age} ms");
    }
}

/// Guarantee: One run of a job
#[test]
fn missing_record_of_an_unclean_ledger_counts_only_if_that_covers_its_window() {
    let voter = Stage::connected(master("a", "r")).voter;
    let window = RecordWindow { called_at: at(500), length: Duration::from_secs(60) };
    let read = Command::Inspect { key: acquire().key().with(Usage::Record { window, adopts: true }) };
    for (age, reply) in [(59_000, Answer::MayBeEvicted { until: at(1_500) }), (60_000, Answer::Seen(None))] {
        assert_eq!(voter.weigh(at(500), &read, Answer::Seen(None).into(), unclean(age)), reply.into());
    }
}

// ── promoted masters ───────────────────────────────────────────────────────────────────────────────────────

/// Later clients count from the time that the first one has stored.
/// Guarantee: Failover behind one address
#[test]
fn promoted_master_waits_for_clients_of_the_former_one() {
    for (date, left_at, votes_from) in [
        (None, LEFT_WITHIN, LEFT_WITHIN + WAIT),
        (dated(0), LEFT_WITHIN, LEFT_WITHIN + WAIT),
        (dated(4_000), 1_000, 1_000 + WAIT),
        (dated(LEFT_WITHIN + 2_000), 0, WAIT - 988),
        (dated(60_000), 0, 0),
    ] {
        let mut stage = Stage { date, ..Stage::new(settings(), promoted("b", "s", "r")) };
        stage.connect(0);
        let waits = [Use::Renew, Use::Readmit, Use::Plain].map(|purpose| stage.from(purpose));
        assert_eq!(waits, [left_at, left_at, votes_from].map(at), "{date:?}");
        assert_eq!(stage.voter.readiness().epoch(), date.map_or(0, |date| date.epoch));
    }
}

#[test]
fn master_that_restarts_from_its_snapshot_renews_at_once() {
    let stage = Stage::connected(ServerFacts { has_never_replicated: true, ..promoted("b", "s", "r") });
    assert_eq!([stage.from(Use::Renew), stage.from(Use::Plain)], [at(0), at(LEFT_WITHIN + WAIT)]);
}

/// Guarantee: Failover behind one address
#[test]
fn server_that_was_a_replica_in_between_is_left_before_its_votes_count() {
    let before = promoted("a", "s", "r");
    for (now, expected) in [
        (before.clone(), Output::Deliver),
        // It has dropped its backlog.
        (master("a", "t"), Output::Deliver),
        (promoted("a", "t", "x"), Output::Leave(Departure::WasReplica)),
        // It has copied the same master a second time.
        (promoted("a", "t", "r"), Output::Leave(Departure::WasReplica)),
    ] {
        let mut stage = Stage::connected(before.clone());
        stage.server = now;
        assert_eq!(stage.play(60_000, Input::VotesSent), [expected], "{:?}", stage.server);
    }
}

fn in_cluster(server: ServerFacts) -> Stage {
    Stage::new(VoterSettings { topology: Topology::Cluster, ..settings() }, server)
}

/// Until then, the former master may have granted locks.
#[test]
fn promotion_in_a_cluster_counts_from_when_it_has_settled() {
    let mut stage = Stage { date: dated(1_999), ..in_cluster(promoted("b", "s", "r")) };
    assert_eq!(stage.connect(0), [Output::Leave(Departure::JustPromoted)]);
    stage.date = dated(4_000);
    assert_eq!(stage.connect(0), []);
    assert_eq!(stage.from(Use::Plain), at(WAIT - 988));
}

#[test]
fn second_promotion_does_not_inherit_the_age_of_the_first() {
    let mut stage = in_cluster(promoted("b", "s", "r"));
    let mut own = stage.voter.clone();
    assert_eq!(stage.connect(0), [Output::Leave(Departure::Undated)]);
    own.learn_from_failed(stage.voter);
    stage.voter = own;
    assert_eq!(stage.connect(2_000), []);
    stage.server = promoted("c", "t", "s");
    assert_eq!(stage.connect(60_000), [Output::Leave(Departure::Undated)]);
}

#[test]
fn master_of_a_cluster_without_a_run_id_may_be_promoted_at_each_connect() {
    let mut stage = in_cluster(ServerFacts::default());
    stage.connect(100);
    assert_eq!([stage.from(Use::Renew), stage.from(Use::Plain)], [at(2_100), at(2_100 + WAIT)]);
}

// ── probes ─────────────────────────────────────────────────────────────────────────────────────────────────

/// No probe is answered, so each starts beside the earlier ones.
/// Guarantee: Failover behind one address
#[test]
fn only_a_master_with_replicas_at_a_fixed_address_gets_probes() {
    let replicated = || with_replica(master("a", "r"));
    assert_eq!(Stage::connected(replicated()).probes_until(10_000, true), [3_000, 6_000, 9_000]);
    assert_eq!(Stage::connected(replicated()).probes_until(1_000_000, false), [600_000]);
    assert_eq!(Stage::connected(master("a", "r")).probes_until(10_000, true), [0_u64; 0]);
    let mut stage = in_cluster(replicated());
    stage.connect(0);
    assert_eq!(stage.probes_until(10_000, true), [0_u64; 0]);
}

/// Guarantee: Failover behind one address
#[test]
fn look_that_shows_a_first_replica_begins_the_probes() {
    let mut stage = Stage::connected(master("a", "r"));
    stage.server = with_replica(master("a", "s"));
    assert_eq!(stage.play(1_000, Input::VotesSent), [Output::Deliver]);
    assert_eq!(stage.probes_until(3_000, true), [3_000]);
    assert_eq!(stage.probed(3_000, &promoted("b", "t", "s")), [Output::Leave(Departure::Replaced)]);
}

/// Guarantee: Failover behind one address
#[test]
fn commands_wait_for_a_probe_only_after_a_pause_and_only_briefly() {
    let server = with_replica(master("a", "r"));
    for (now, probes, waits) in [(2_999, false, false), (3_999, true, false), (4_000, true, true)] {
        let mut stage = Stage::connected(server.clone());
        let has_probed = stage.tell(now, Input::CommandsReady) == [Output::Probe];
        assert_eq!((has_probed, stage.voter.delays_commands()), (probes, waits), "at {now} ms");
    }
    let mut stage = Stage::connected(server.clone());
    for now in [3_000, 50_000] {
        stage.tell(now, Input::CommandsReady);
    }
    stage.probed(3_000, &server);
    assert!(stage.voter.delays_commands(), "that reply may be from before the pause");
    stage.probed(50_000, &server);
    assert!(!stage.voter.delays_commands());

    stage.play(60_000, Input::Tick { holds_locks: true });
    assert_eq!((stage.voter.delays_commands(), stage.voter.wake_at()), (true, at(61_000)));
    stage.tell(61_000, Input::Tick { holds_locks: true });
    assert!(!stage.voter.delays_commands(), "the probe is silent");
}

/// Guarantee: Failover behind one address
#[test]
fn client_leaves_only_for_a_master_that_continues_a_history_of_its_server() {
    let own = promoted("b", "s", "r");
    let mut replica = promoted("c", "t", "s");
    replica.replication.is_replica = true;
    for (found, is_successor) in [
        (own.clone(), false),
        (replica, false),
        (master("c", "t"), false),
        (promoted("c", "t", "x"), false),
        (promoted("c", "t", "s"), true),
        (promoted("c", "t", "r"), true),
    ] {
        assert_eq!(
            !Stage::connected(own.clone()).probed(3_000, &found).is_empty(),
            is_successor,
            "{found:?}"
        );
    }
    assert_eq!(Stage::connected(own).tell(3_000, Input::Probed { began_at: at(3_000), found: None }), []);
}

/// Its replica was promoted meanwhile, but the address moves only later.
/// Guarantee: Failover behind one address
#[test]
fn restarted_master_is_probed_for_the_heirs_of_its_former_history() {
    let mut stage = Stage::connected(with_replica(master("a", "r")));
    // The second replica returns to it, and the client reconnects once more.
    for (now, restarted) in [(1_000, master("b", "s")), (10_000, with_replica(master("b", "t")))] {
        stage.server = restarted.clone();
        stage.connect(now);
        assert_eq!(stage.probes_until(now + 3_000, true), [now + 3_000]);
        assert_eq!(stage.probed(now + 3_000, &restarted), []);
        assert_eq!(stage.probed(now + 3_000, &promoted("c", "u", "r")), [Output::Leave(Departure::Replaced)]);
    }
}

/// After two failovers, one stale resolver leads a probe to the master in between.
#[test]
fn predecessor_is_no_successor() {
    let mut stage = Stage::connected(with_replica(master("a", "r")));
    let (second, third) = (promoted("b", "s", "r"), promoted("c", "t", "s"));
    for (used, found, leaves) in [(&second, &third, true), (&third, &second, false), (&second, &third, true)]
    {
        stage.server = used.clone();
        stage.connect(1_000);
        assert_eq!(!stage.probed(4_000, found).is_empty(), leaves, "{used:?}");
    }
}

/// After a full synchronization, it has the id of its successor, and no former one. It may still accept writes.
/// Guarantee: Failover behind one address
#[test]
fn demoted_master_is_left_for_its_successor() {
    let mut stage = Stage::connected(with_replica(master("a", "r")));
    stage.server = with_replica(master("a", "s"));
    stage.server.replication.is_replica = true;
    stage.play(1_000, Input::VotesSent);
    assert_eq!(stage.probed(3_000, &promoted("b", "s", "r")), [Output::Leave(Departure::Replaced)]);
}
