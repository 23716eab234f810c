//! One test for each rule of `once.rs`, with three nodes.

use super::*;
use crate::protocol::quorum::Quorum;
use crate::protocol::round::RoundId;
use crate::protocol::settings::LockOptions;
use crate::protocol::wire::Answer::{Foreign, Missing, Present, Restored};
use crate::protocol::wire::{NodeAnswer, Unknown};

const LIFE: Ttl = Ttl::from_millis(600_000);
const AFTER_WRITING: Lifetime = Lifetime::AfterWriting(LIFE);

const NO_RECORD: Answer = Answer::Seen(None);
const DOWN: Answer = Answer::Unknown(Unknown::ConnectionLost);

const LOCKED: bool = true;
const NOT_LOCKED: bool = false;

fn at(seconds: u64) -> Instant {
    Instant::from_nanos(0) + Duration::from_secs(seconds)
}

fn record(seconds_left: u64) -> Answer {
    let expires_in = Some(Duration::from_secs(seconds_left));
    Answer::Seen(Some(KeyState { value: Value::from_wire(b"done:7:other"), expires_in }))
}

/// The answers of the first nodes. The others have not answered yet.
fn round_at(asked_at: Instant, answers: &[Answer]) -> Round {
    let mut round = Round::to_all(RoundId(0), Quorum::of(3), asked_at, Duration::MAX);
    for (node, answer) in answers.iter().enumerate() {
        round.receive(node, answer.clone(), asked_at);
    }
    round
}

fn round(answers: &[Answer]) -> Round {
    round_at(at(0), answers)
}

fn new_job(lifetime: Lifetime) -> JobRun {
    let names = ["n1".into(), "n2".into(), "n3".into()].into();
    let config = LockOptions::default().check(&names).expect("the default settings");
    JobRun::new(at(0), record_key(lifetime), false, config.ttl, &config)
}

/// For a named slot, and a call at 1 000 s after 1970.
fn record_key(lifetime: Lifetime) -> RecordKey {
    RecordKey {
        key: Key::of_lock("", b"record"),
        lifetime,
        window: RecordWindow { called_at: at(0), length: LIFE.as_duration() },
        may_expire_at: Instant::NEVER,
        runs_if_unknown: false,
        slot_time: Duration::from_secs(1_000),
        holder: "me".into(),
        clock_origin: Duration::from_secs(1_000),
    }
}

fn doubtful(until: u64) -> Answer {
    Answer::MayBeEvicted { until: at(until) }
}

fn after(mut job: JobRun, answers: &[Answer]) -> JobRun {
    job.receive(&round(answers), LOCKED, at(0));
    job
}

fn running_job() -> JobRun {
    after(new_job(AFTER_WRITING), &[NO_RECORD; 3])
}

fn successful_job() -> JobRun {
    let mut job = running_job();
    job.finish(Some(true), at(0));
    job
}

fn job_that_records_first() -> JobRun {
    after(JobRun { is_recorded_first: true, ..new_job(AFTER_WRITING) }, &[NO_RECORD; 3])
}

/// For each node, the ttl of the next command, and whether it creates a missing record.
fn writes(job: &JobRun) -> [(Ttl, bool); 3] {
    assert!(job.has_command());
    [0, 1, 2].map(|node| match job.command(node) {
        Some(Command::Extend { ttl, restore_missing, .. }) => (ttl, restore_missing),
        other => panic!("{other:?}"),
    })
}

#[test]
fn job_starts_only_with_the_lock_and_a_majority_without_record() {
    for (answers, is_locked, state) in [
        ([NO_RECORD, NO_RECORD, DOWN], LOCKED, JobState::Running),
        ([NO_RECORD, NO_RECORD, DOWN], NOT_LOCKED, JobState::Ended(JobEnd::NotLocked)),
        ([NO_RECORD, DOWN, DOWN], LOCKED, JobState::Reading),
    ] {
        let mut job = new_job(AFTER_WRITING);
        job.receive(&round(&answers), is_locked, at(0));
        assert_eq!(job.state(), state, "{answers:?}");
        assert!(!job.has_found_record());
    }
    assert!(!successful_job().can_start(&round(&[Missing, Missing, Missing])), "it has run already");
}

#[test]
fn restarted_node_can_show_a_record_but_not_its_absence() {
    for (others, restarted) in [([NO_RECORD, DOWN], NO_RECORD), ([NO_RECORD, NO_RECORD], record(600))] {
        let mut round = round(&others);
        round.receive(2, NodeAnswer::from(restarted).counting_from(at(0), at(10)), at(0));
        assert!(!new_job(AFTER_WRITING).can_start(&round), "{round:?}");
    }
}

#[test]
fn window_is_covered_by_a_ledger_that_began_before_it() {
    let window = RecordWindow { called_at: at(100), length: Duration::from_secs(60) };
    // The window begins at 40 s, however long the call has waited.
    for (now, age, covered_from) in
        [(100, 0, Some(160)), (100, 59, Some(101)), (100, 60, None), (130, 89, Some(130)), (130, 90, None)]
    {
        let found = window.is_covered_from(at(now), Duration::from_secs(age));
        assert_eq!(found, covered_from.map(at), "{age} s old at {now} s");
    }
}

/// Guarantee: One run of a job
#[test]
fn run_is_unknown_only_if_doubtful_answers_would_complete_a_quorum() {
    for (answers, until, can_start) in [
        ([doubtful(30), doubtful(10), doubtful(20)], Some(1_020), false),
        ([NO_RECORD, doubtful(30), doubtful(10)], Some(1_010), false),
        ([NO_RECORD, doubtful(30), DOWN], Some(1_030), false),
        ([NO_RECORD, NO_RECORD, doubtful(30)], None, true),
        // An outage stays an outage, and one record skips the job.
        ([doubtful(30), DOWN, DOWN], None, false),
        ([doubtful(30), doubtful(10), record(5)], None, false),
    ] {
        let (job, round) = (new_job(AFTER_WRITING), round(&answers));
        let expected = until.map(|until| EndOfDoubt::At(Duration::from_secs(until)));
        assert_eq!(job.record.end_of_doubt(&round, 2), expected, "{answers:?}");
        assert_eq!(job.can_start(&round), can_start, "{answers:?}");
    }
}

#[test]
fn doubtful_answer_of_a_restarted_node_completes_no_quorum() {
    let mut round = round(&[NO_RECORD, DOWN]);
    round.receive(2, NodeAnswer::from(doubtful(30)).counting_from(at(0), at(10)), at(0));
    assert_eq!(record_key(AFTER_WRITING).end_of_doubt(&round, 2), None);
}

#[test]
fn doubt_ends_with_the_first_slot_time_that_the_ledger_covers() {
    let secs = Duration::from_secs;
    // The slot was scheduled at 990 s.
    let of_period = RECORD_LEAD + secs(10);
    for (length, age, end) in [
        (of_period, 0, EndOfDoubt::At(secs(1_060))),
        (of_period, 69, EndOfDoubt::At(secs(991))),
        (FOREVER.as_duration(), 1_000_000_000, EndOfDoubt::Bootstrap),
    ] {
        let window = RecordWindow { called_at: at(0), length };
        let key = RecordKey { window, slot_time: secs(990), ..record_key(AFTER_WRITING) };
        let until = window.is_covered_from(at(0), secs(age)).expect("a young ledger");
        assert_eq!(key.end_of_doubt(&round(&[NO_RECORD, Answer::MayBeEvicted { until }]), 2), Some(end));
    }
}

#[test]
fn read_without_a_record_waits_for_the_last_node() {
    let job = new_job(Lifetime::Forever);
    assert!(!job.is_answered(&round(&[NO_RECORD, DOWN, DOWN])));
    assert!(!job.is_answered(&round(&[NO_RECORD, NO_RECORD])));
    assert!(job.is_answered(&round(&[NO_RECORD, NO_RECORD, DOWN])));
    assert!(job.is_answered(&round(&[record(600)])));
}

#[test]
fn write_and_search_for_lost_records_wait_for_the_last_node() {
    assert!(!successful_job().is_answered(&round(&[Restored, DOWN, DOWN])));
    assert!(!successful_job().is_answered(&round(&[Restored, Restored])));
    assert!(successful_job().is_answered(&round(&[Restored, Restored, DOWN])));
    assert!(!new_job(AFTER_WRITING).is_answered(&round(&[record(600), record(600)])));
}

#[test]
fn one_record_skips_the_job_and_is_extended_but_not_created() {
    let job = after(new_job(Lifetime::Forever), &[NO_RECORD, NO_RECORD, record(5)]);
    assert!(job.has_found_record());
    assert_eq!(writes(&job), [(FOREVER, false); 3]);
}

#[test]
fn record_of_one_node_is_found() {
    let found = Record::found_by(&round(&[NO_RECORD, NO_RECORD, record(5)]));
    assert_eq!(found.map(|record| (record.since, record.by)), Some((Some(7), Some("other".into()))));
}

#[test]
fn only_a_success_is_recorded() {
    assert_eq!(writes(&successful_job()), [(LIFE, true); 3]);
    for (is_success, end) in [(Some(false), JobEnd::Ran), (None, JobEnd::NotLocked)] {
        let mut job = running_job();
        job.finish(is_success, at(0));
        assert_eq!(job.state(), JobState::Ended(end));
        assert!(!job.has_command());
    }
}

#[test]
fn success_needs_a_majority_of_records_under_the_lock() {
    for (answers, is_locked, now, state) in [
        ([Restored, Foreign, DOWN], LOCKED, 1, JobState::Ended(JobEnd::Ran)),
        ([Restored, Present, DOWN], NOT_LOCKED, 1, JobState::Ended(JobEnd::NotRecorded)),
        ([Restored, DOWN, DOWN], LOCKED, 9, JobState::Recording { until: at(10) }),
        ([Restored, DOWN, DOWN], LOCKED, 10, JobState::Ended(JobEnd::NotRecorded)),
    ] {
        let mut job = successful_job();
        job.receive(&round(&answers), is_locked, at(now));
        assert_eq!(job.state(), state, "{answers:?}");
    }
}

#[test]
fn job_that_records_first_needs_a_majority_under_the_lock() {
    for (answers, is_locked, state) in [
        ([Restored, Restored, DOWN], LOCKED, JobState::Running),
        ([Restored, Restored, DOWN], NOT_LOCKED, JobState::Ended(JobEnd::NotLocked)),
        ([Restored, DOWN, DOWN], LOCKED, JobState::Ended(JobEnd::NoQuorum)),
    ] {
        let mut job = job_that_records_first();
        job.receive(&round(&answers), is_locked, at(10));
        assert_eq!(job.state(), state, "{answers:?}");
    }
}

#[test]
fn job_that_records_first_does_not_start_again() {
    let mut job = after(job_that_records_first(), &[Restored, Restored, Restored]);
    job.finish(Some(true), at(1));
    assert_eq!(job.state(), JobState::Ended(JobEnd::Ran));
}

#[test]
fn record_is_restored_only_where_both_reads_miss_it() {
    for (first, second) in [(Present, NO_RECORD), (Missing, DOWN)] {
        let job = after(new_job(Lifetime::Forever), &[record(5)]);
        let job = after(job, &[Present, Missing, first]);
        assert_eq!(job.state(), JobState::Rereading { not_before: at(0) + job.node_timeout });
        let job = after(job, &[record(600), NO_RECORD, second]);
        assert_eq!(writes(&job), [(FOREVER, false), (FOREVER, true), (FOREVER, false)]);
        assert_eq!(job.value.as_bytes(), b"done:7:other");
    }
}

#[test]
fn record_that_is_forgotten_between_the_reads_stays_deleted() {
    let job = after(new_job(AFTER_WRITING), &[NO_RECORD, record(600), record(600)]);
    assert_eq!(after(job, &[NO_RECORD; 3]).state(), JobState::Ended(JobEnd::Skipped));
}

#[test]
fn record_is_restored_only_with_the_lock_at_both_reads() {
    for reads in [[LOCKED, NOT_LOCKED], [NOT_LOCKED, LOCKED]] {
        let mut job = new_job(AFTER_WRITING);
        for is_locked in reads {
            job.receive(&round(&[NO_RECORD, record(600), record(600)]), is_locked, at(0));
        }
        assert_eq!(job.state(), JobState::Ended(JobEnd::Skipped), "{reads:?}");
    }
}

#[test]
fn restored_copy_expires_a_minute_before_the_record() {
    let restoring = JobState::Restoring { ttl: Ttl::from_millis(38_000) };
    for (now, state) in [(2, restoring), (40, JobState::Ended(JobEnd::Skipped))] {
        let answers = [NO_RECORD, record(100), record(200)];
        let mut job = after(new_job(AFTER_WRITING), &answers);
        job.receive(&round(&answers), LOCKED, at(now));
        assert_eq!(job.state(), state);
    }
}

#[test]
fn job_that_runs_if_unknown_still_needs_a_majority_without_a_record() {
    let mut job = new_job(AFTER_WRITING);
    assert!(!job.can_start(&round(&[NO_RECORD, doubtful(9), DOWN])));
    job.record.runs_if_unknown = true;
    assert!(job.can_start(&round(&[NO_RECORD, doubtful(9), DOWN])));
    assert!(!job.can_start(&round(&[DOWN, doubtful(9), DOWN])));
    assert!(!job.can_start(&round(&[doubtful(9), doubtful(9), record(5)])));
}

#[test]
fn record_is_forced_only_for_a_finished_job_that_full_servers_keep_from_a_majority() {
    const FULL: Answer = Answer::Unknown(Unknown::Refused(Refusal::OutOfMemory));
    let is_forced = |job: &JobRun| job.command(0).expect("it still writes").key().is_forced();
    assert!(!is_forced(&successful_job()));
    assert!(!is_forced(&after(successful_job(), &[Restored, DOWN, DOWN])));
    assert!(!is_forced(&after(job_that_records_first(), &[FULL; 3])));
    let refusals = [Restored, FULL, DOWN];
    let forced = after(successful_job(), &refusals);
    assert!(is_forced(&forced));
    // Only the first repetition needs no pause.
    assert!(successful_job().is_answered(&round(&refusals)) && !forced.is_answered(&round(&refusals)));
}
