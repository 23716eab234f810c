//! Which early losses are accepted. Each test changes one fact of the accepted pattern.

use simulator::early_loss::KeyHistory;
use simulator::protocol::event::Notice;
use simulator::protocol::fencing::marker::VoteCheck;
use simulator::protocol::quorum::Quorum;
use simulator::protocol::round::RoundId;
use simulator::protocol::time::Ttl;
use simulator::protocol::wire::{Command, Key, NodeIndex, Value};
use simulator::world::Note;

const HEALTHY: NodeIndex = 0;
const EXPIRED: NodeIndex = 1;
const REPAIRED: NodeIndex = 2;

fn missing(node: NodeIndex, round: u32) -> Note {
    Note::Lacked { client: 0, node, round: RoundId(round), is_missing: true }
}

fn restored(round: u32) -> Note {
    Note::Lacked { client: 0, node: REPAIRED, round: RoundId(round), is_missing: false }
}

fn restore_is_sent() -> Note {
    let command = Command::Extend {
        key: Key::of_lock("", b"k"),
        value: Value::from_wire(b"v"),
        ttl: Ttl::from_millis(1_000),
        restore_missing: true,
        vote_check: VoteCheck::ByClient,
    };
    Note::Sent { client: 0, node: REPAIRED, command }
}

fn late(round: u32) -> Note {
    Note::Renewed { client: 0, round: RoundId(round), is_late: true }
}

fn timely(round: u32) -> Note {
    Note::Renewed { client: 0, round: RoundId(round), is_late: false }
}

fn is_excused_with(notes: &[Note], with_key: &[NodeIndex]) -> bool {
    let mut history = KeyHistory::default();
    for note in notes {
        history.record(note);
    }
    history.excuses_loss(Quorum::of(3), with_key)
}

fn is_excused(notes: &[Note]) -> bool {
    is_excused_with(notes, &[HEALTHY, REPAIRED])
}

#[test]
fn loss_after_repair_and_late_renewal_is_excused() {
    assert!(is_excused(&[restored(1), late(2), missing(EXPIRED, 4)]));
}

#[test]
fn loss_without_late_renewal_since_the_repair_is_not_excused() {
    assert!(!is_excused(&[restored(1), missing(EXPIRED, 4)]));
    assert!(!is_excused(&[late(1), restored(2), missing(EXPIRED, 4)]));
    assert!(!is_excused(&[missing(EXPIRED, 1), late(1), restored(2)]));
    assert!(!is_excused(&[restored(1), late(2), missing(REPAIRED, 3), timely(3), missing(EXPIRED, 4)]));
}

#[test]
fn timely_renewal_ends_the_excuse() {
    assert!(!is_excused(&[restored(1), timely(1), late(2), missing(EXPIRED, 4)]));
    assert!(!is_excused(&[restored(1), late(2), timely(3), missing(EXPIRED, 4)]));
}

#[test]
fn timely_renewal_does_not_clear_a_key_that_it_found_missing() {
    assert!(is_excused(&[missing(REPAIRED, 1), timely(1), late(3), missing(EXPIRED, 4)]));
    assert!(!is_excused(&[missing(REPAIRED, 1), timely(2), late(3), missing(EXPIRED, 4)]));
}

#[test]
fn restore_without_a_reply_counts_only_where_the_key_was_lacking() {
    assert!(is_excused(&[restored(1), timely(1), restore_is_sent(), late(3), missing(EXPIRED, 4)]));
    assert!(!is_excused(&[restore_is_sent(), late(3), missing(EXPIRED, 4)]));
}

#[test]
fn loss_with_too_few_lacking_nodes_is_not_excused() {
    assert!(!is_excused(&[restored(1), late(2)]));
}

#[test]
fn loss_of_a_real_majority_is_not_excused() {
    assert!(!is_excused_with(&[restored(1), late(2), missing(EXPIRED, 4)], &[REPAIRED]));
}

#[test]
fn repair_of_an_earlier_lock_is_no_excuse() {
    let won = Note::Told { client: 0, notice: Notice::Won };
    assert!(!is_excused(&[restored(1), late(2), won, missing(EXPIRED, 4)]));
}
