//! Clocks that are wrong.

use std::time::Duration;

use simulator::clock::SimulatedClock;
use simulator::protocol::time::Instant;

fn at(millis: u64) -> Instant {
    Instant::from_nanos(millis * 1_000_000)
}

#[test]
fn clock_runs_at_its_rate() {
    for (ppm, shown) in [(0, 20_000), (10_000, 20_100), (-10_000, 19_900)] {
        let dial = SimulatedClock::new(at(10_000), ppm);
        assert_eq!(dial.read(at(20_000)), at(shown), "{ppm} ppm");
    }
}

#[test]
fn clock_conversion_returns_the_first_matching_time() {
    for ppm in [-9_999, -4_900, 0, 3, 4_900, 200_000] {
        let dial = SimulatedClock::new(at(1_000), ppm);
        for nanos in (0..3_000_000_000).step_by(7_777_777) {
            let moment = at(1_000) + Duration::from_nanos(nanos);
            let when = dial.when(moment);
            assert!(dial.read(when) >= moment, "{ppm} ppm, {nanos} ns");
            let before = when - Duration::from_nanos(10);
            assert!(before <= at(1_000) || dial.read(before) < moment, "{ppm} ppm, {nanos} ns: too late");
        }
    }
    assert_eq!(SimulatedClock::new(at(0), 5).when(Instant::NEVER), Instant::NEVER);
}

#[test]
fn clock_can_be_set_forward_and_back() {
    let mut dial = SimulatedClock::new(at(1_000), 0);
    dial.set_forward(Duration::from_millis(500));
    assert_eq!(dial.read(at(2_000)), at(2_500));
    dial.set_back(Duration::from_millis(700));
    assert_eq!(dial.read(at(2_000)), at(1_800));
}
