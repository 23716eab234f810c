//! Users keep replay strings, so recorded ones must always give the same faults.
//!
//! Each text file has a paragraph for each string, with the faults and losses of its timeline. Their wording
//! may change, but not their times, kinds or victims.

use redlock_quorum::testing::Exploration;

use crate::replay;

mod scenario;

#[test]
#[ignore = "the body of a child process"]
fn helper_replays_a_service() {
    Exploration::new(3).run(scenario::run);
}

#[test]
fn heavy_recorded_strings_give_the_same_faults() {
    let files = [include_str!("at_times.txt"), include_str!("at_targets.txt")];
    for paragraph in files.iter().flat_map(|file| file.split("\n\n")) {
        let (value, expected) = paragraph.split_once('\n').expect("a string and its faults");
        let timeline = replay("helper_replays_a_service", value);
        let faults: Vec<_> = timeline.lines().filter(|line| line.contains(" s ! ")).collect();
        assert_eq!(faults, Vec::from_iter(expected.lines()), "{value}");
    }
}

#[test]
fn malformed_target_is_refused() {
    for value in ["0,0@1:", "0,0@1:step", "0,0@1:hop:1f", "0,0@1:step:x", "0,0@1:step:1f:2:3"] {
        assert!(replay("helper_replays_a_service", value).contains("but must be"), "{value}");
    }
}

#[test]
fn replay_warns_if_its_lock_is_gone() {
    assert!(replay("helper_replays_a_service", "1,0@2:write:1f").contains("only 0 of the 1 faults"));
    assert!(!replay("helper_replays_a_service", "1,0@2:write:642a1c30").contains("warning"));
}
