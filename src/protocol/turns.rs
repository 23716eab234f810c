//! How a client with several callers shares one lock with other clients. None of this affects safety.
//! Only one caller at a time asks the nodes. The next one sends its `SET` right behind the release, which
//! saves a round trip.
//!
//! **Place.** The place of a client in the wait lists counts from the arrival of its first waiting caller, or
//! from its last turn if that is later. It stays while any caller waits, so callers that give up do not send
//! the client to the back. A lock that is given back was no turn.
//!
//! **Backlog.** If the callers in a backlog give up at the same age, each is first only for a moment. None of
//! them would get the lock, and their attempts would keep out other clients. So after `MAX_SHORT_TURNS` such
//! turns, a caller with more time goes first.
//!
//! **Hand-off.** A release hands the lock over to the next local caller, and the nodes notify no other
//! client. If other clients are waiting, such a series ends after `MAX_HAND_OFFS` hand-offs or after
//! `MAX_SERIES`. Then the nodes notify one of them. A hand-off can [pass the lease](super::claim::passing)
//! itself, and counts the same then.
//!
//! **Slice.** Next to the nodes, waking another process costs more than a short use of the lock. So a client
//! whose whole cycle is shorter than `MAX_CYCLE` hands the lock off to its own next call, for one `SLICE`. If
//! it stays away for `MAX_ABSENCE`, the lock goes on.
//!
//! **Yield.** A permit has no [reservation](super::reservation). After a release that has notified a waiter, a
//! client that wants the permit again yields for about one of its own round trips. That is too short for a
//! waiter that is further from the nodes. So a client that has been busy with it for `MAX_BUSY_TIME` yields
//! for up to `LONG_YIELD`. The release of the other client ends this early. The waiter may be paused, or may
//! have come and gone unseen. After such a yield in vain, the busy time starts again, which limits the cost.
//! For any other lock, a yield only means that the client joins the queue without a first attempt.

use std::time::Duration;

use super::time::Instant;

/// The maximum number of hand-offs in a row while other clients wait.
const MAX_HAND_OFFS: u32 = 16;

/// After this time, there are no more hand-offs while other clients wait. Otherwise they would wait for 16
/// long jobs.
const MAX_SERIES: Duration = Duration::from_millis(100);

/// Two round trips, the hold, and the time until the next call.
const MAX_CYCLE: Duration = Duration::from_micros(500);

const SLICE: Duration = Duration::from_millis(5);

const MAX_ABSENCE: Duration = Duration::from_millis(1);

/// A nearby client that was notified usually acquires the lock within this time.
pub const SHORT_YIELD: Duration = Duration::from_millis(5);

/// Covers a waiter on another continent. A longer yield would cost too much if the waiter is paused.
const LONG_YIELD: Duration = Duration::from_millis(200);

const MAX_BUSY_TIME: Duration = Duration::from_secs(1);

const MAX_SHORT_TURNS: u32 = 3;

/// Enough for several round trips to a slow server.
const FULL_TURN: Duration = Duration::from_secs(2);

/// What a client remembers about its use of one lock.
#[derive(Clone, Copy)]
pub struct Turns {
    /// When the last turn of this client ended.
    last_turn: Option<Instant>,
    /// The place in the wait lists, since the last turn.
    place: Option<Instant>,
    /// The caller that has waited for its turn, and has not had the lock yet.
    asking: Option<Asking>,
    /// The callers since the last turn that gave up soon after they became first.
    short_turns: u32,
    /// The hand-offs since the nodes last notified another client.
    series: Option<Series>,
    /// Other clients wait for the lock, according to the last release.
    others_wait: bool,
    waiters: Waiters,
    /// The *busy time* since then is the time with local callers, minus the time without.
    busy_since: Instant,
    round_trip: Duration,
    /// A hand-over wakes other processes, which slows down its round trips. So a cycle counts this one.
    fastest_round_trip: Duration,
    /// When the nodes last answered a release.
    released_at: Option<Instant>,
    /// When the present cycle would have begun without the wait for other clients.
    cycle_began: Option<Instant>,
    /// When this client last got the lock from another one.
    slice_began: Instant,
    /// The last release has kept the lock for a caller that has not come yet.
    expects_caller: bool,
}

/// How a caller has got a lock that has a queue on the nodes.
pub struct Win {
    pub waits_since: Instant,
    pub at: Instant,
    pub round_trip: Duration,
    /// Another client had the lock first.
    pub has_waited: bool,
}

#[derive(Clone, Copy)]
struct Asking {
    arrival: Instant,
    since: Instant,
}

#[derive(Clone, Copy)]
struct Series {
    began: Instant,
    hand_offs: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Waiters {
    NeverSeen,
    /// A release has reported a waiter, which may not have had its turn.
    Waiting,
    Served,
}

/// The [`Turns`] of a contended lock that has no local callers at the moment.
#[derive(Clone, Copy)]
pub struct IdleTurns {
    turns: Turns,
    pub since: Instant,
    until: Instant,
}

impl Turns {
    pub fn new(now: Instant) -> Self {
        Turns {
            last_turn: None,
            place: None,
            asking: None,
            short_turns: 0,
            series: None,
            others_wait: false,
            waiters: Waiters::NeverSeen,
            busy_since: now,
            round_trip: Duration::ZERO,
            fastest_round_trip: Duration::MAX,
            released_at: None,
            cycle_began: None,
            slice_began: now,
            expects_caller: false,
        }
    }

    /// A caller that came at `arrival` begins to ask the nodes. Returns its place in the wait lists.
    pub fn take_place(&mut self, arrival: Instant) -> Instant {
        let own = self.after_last_turn(arrival);
        *self.place.get_or_insert(own)
    }

    pub fn after_last_turn(&self, arrival: Instant) -> Instant {
        self.last_turn.map_or(arrival, |last_turn| last_turn.max(arrival))
    }

    pub fn record_win(&mut self, Win { waits_since, at, round_trip, has_waited }: Win) {
        self.round_trip = round_trip;
        self.fastest_round_trip = self.fastest_round_trip.min(round_trip);
        let absence = self.released_at.map(|released_at| waits_since.since(released_at));
        self.cycle_began = absence.map(|absence| at - self.fastest_round_trip * 2 - absence);
        if has_waited || !self.has_handed_off() {
            self.slice_began = at;
        }
    }

    /// Returns how long the last attempt that won has taken.
    pub fn round_trip(&self) -> Duration {
        self.round_trip
    }

    /// A caller has had the lock.
    pub fn end_turn(&mut self, now: Instant) {
        (self.last_turn, self.place, self.asking, self.short_turns) = (Some(now), None, None, 0);
    }

    /// A caller that has waited in the local queue becomes first.
    pub fn become_first(&mut self, arrival: Instant, now: Instant) {
        self.asking = Some(Asking { arrival, since: now });
    }

    /// The first caller leaves. Returns a time if it has given up, and the callers that came between it and
    /// this time are passed over.
    pub fn leave(&mut self, now: impl FnOnce() -> Instant) -> Option<Instant> {
        let (Asking { arrival, since }, now) = (self.asking.take()?, now());
        let full_turn = FULL_TURN.min(now.since(arrival) * 3 / 4);
        self.short_turns = self.short_turns.saturating_add(u32::from(now.since(since) < full_turn));
        (self.short_turns >= MAX_SHORT_TURNS).then_some(arrival + full_turn)
    }

    /// Returns whether a release lets the next local caller go first, without a notification to other
    /// clients.
    pub fn decide_hand_off(&mut self, has_next_caller: bool, now: Instant) -> bool {
        let Series { began, hand_offs } = self.series.unwrap_or(Series { began: now, hand_offs: 0 });
        let is_within_limits = hand_offs < MAX_HAND_OFFS && now.since(began) < MAX_SERIES;
        // A paused clock would never end the slice.
        let is_short = |began: Instant| began < now && now < began + MAX_CYCLE;
        let is_quick = self.cycle_began.take().is_some_and(is_short);
        self.expects_caller =
            !has_next_caller && self.others_wait && is_quick && now < self.slice_began + SLICE;
        let hands_off = self.expects_caller || has_next_caller && (!self.others_wait || is_within_limits);
        self.series = hands_off.then_some(Series { began, hand_offs: hand_offs.saturating_add(1) });
        hands_off
    }

    /// Ends a turn by passing its lease to the next local caller, if a release would hand the lock off.
    /// Otherwise, changes nothing and returns `false`.
    pub fn count_pass(&mut self, now: Instant) -> bool {
        let mut after = *self;
        after.end_turn(now);
        let hands_off = after.decide_hand_off(true, now);
        if hands_off {
            // The holds of one lease are one cycle, so the last one can keep the lock for the former holders,
            // which await their confirmations.
            *self = Turns { cycle_began: self.cycle_began, ..after };
        }
        hands_off
    }

    /// Ends a turn by a loss. No release reports whether other clients wait, so they go first.
    pub fn end_by_loss(&mut self, now: Instant) {
        self.end_turn(now);
        (self.others_wait, self.series) = (true, None);
    }

    /// Returns whether the last release has notified no other client, because a local caller was next.
    pub fn has_handed_off(&self) -> bool {
        self.series.is_some()
    }

    /// Returns until when the lock is kept for the next call of this client.
    pub fn kept_until(&self) -> Option<Instant> {
        self.last_turn.filter(|_| self.expects_caller).map(|last_turn| last_turn + MAX_ABSENCE)
    }

    /// The nodes have answered a release.
    pub fn record_release(&mut self, others_wait: bool, now: Instant) {
        self.released_at = Some(now);
        self.record_waiters(others_wait);
    }

    pub fn record_waiters(&mut self, others_wait: bool) {
        self.others_wait = others_wait;
        if others_wait {
            self.waiters = Waiters::Waiting;
        }
    }

    /// Returns `Some` if the nodes have just notified another client, which goes first: for a round trip, and
    /// at least for this time.
    pub fn yield_time(&self, now: impl FnOnce() -> Instant) -> Option<Duration> {
        let time = || if self.yields_long(now()) { LONG_YIELD } else { Duration::ZERO };
        (self.others_wait && !self.has_handed_off()).then(time)
    }

    fn yields_long(&self, now: Instant) -> bool {
        self.waiters == Waiters::Waiting && now.since(self.busy_since) >= MAX_BUSY_TIME
    }

    /// A caller that has yielded got the lock. `has_met_others` is whether another client came first.
    pub fn record_yield(&mut self, yielded_for: Duration, has_met_others: bool, now: Instant) {
        if has_met_others {
            self.waiters = Waiters::Served;
        } else if !yielded_for.is_zero() {
            (self.waiters, self.busy_since) = (Waiters::Served, now);
        }
    }

    /// The last local caller has left. Returns `None` if there is nothing to remember.
    pub fn pause(self, now: impl FnOnce() -> Instant) -> Option<IdleTurns> {
        let now = (self.waiters != Waiters::NeverSeen || self.others_wait).then(now)?;
        let lifetime = match self.waiters {
            Waiters::NeverSeen => SHORT_YIELD,
            Waiters::Waiting | Waiters::Served => now.since(self.busy_since).clamp(SHORT_YIELD, LONG_YIELD),
        };
        Some(IdleTurns { turns: self, since: now, until: now + lifetime })
    }
}

impl IdleTurns {
    /// A local caller comes. Returns `None` if the pause was so long that nothing of the past counts.
    pub fn resume(&self, now: Instant) -> Option<Turns> {
        let pause = now.since(self.since);
        let mut turns = Turns {
            place: None,
            short_turns: 0,
            series: None,
            expects_caller: false,
            busy_since: (self.turns.busy_since + pause * 2).min(now),
            ..self.turns
        };
        turns.others_wait &= pause < SHORT_YIELD || turns.yields_long(now);
        (now < self.until).then_some(turns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant::from_nanos(1_000);

    /// Guarantee: Fair share
    #[test]
    fn hand_offs_are_limited_while_other_clients_wait() {
        let mut turns = Turns::new(START);
        let in_a_row =
            |turns: &mut Turns| (0..1_000).take_while(|_| turns.decide_hand_off(true, START)).count();
        assert_eq!(in_a_row(&mut turns), 1_000, "no other client waits");
        turns.record_waiters(true);
        assert_eq!(in_a_row(&mut turns), 0, "the limit is exceeded");
        assert!(turns.yield_time(|| START).is_some());
        assert_eq!(in_a_row(&mut turns), MAX_HAND_OFFS as usize);
        assert!(turns.decide_hand_off(true, START));
        assert_eq!(turns.yield_time(|| START), None, "after a hand-off, the next caller goes first");
        assert!(!turns.decide_hand_off(true, START + MAX_SERIES));
    }

    /// Returns how many releases in a row keep the lock for a client that returns at once.
    fn turns_in_a_slice(others_wait: bool, cycle: Duration) -> usize {
        let (mut turns, mut now) = (Turns::new(START), START);
        let keeps = |_: &usize| {
            let round_trip = cycle / 2;
            turns.record_release(others_wait, now + round_trip);
            turns.record_win(Win {
                waits_since: now + round_trip,
                at: now + cycle,
                round_trip,
                has_waited: false,
            });
            now = now + cycle;
            turns.end_turn(now);
            let hands_off = turns.decide_hand_off(false, now);
            assert_eq!(turns.kept_until(), hands_off.then_some(now + MAX_ABSENCE));
            hands_off
        };
        (0..1_000).take_while(keeps).count()
    }

    /// Guarantee: Fair share
    #[test]
    fn only_a_quick_client_gets_a_slice() {
        assert_eq!(turns_in_a_slice(true, SLICE / 25), 25);
        assert_eq!(turns_in_a_slice(true, MAX_CYCLE), 0);
        assert_eq!(turns_in_a_slice(true, Duration::ZERO), 0, "the clock is paused");
        assert_eq!(turns_in_a_slice(false, SLICE / 25), 0, "no other client waits");
    }

    #[test]
    fn returning_client_yields_for_a_moment_only() {
        let mut turns = Turns::new(START);
        turns.record_waiters(true);
        let idle = turns.pause(|| START).expect("a contended lock");
        for (back_after, yields) in [(Duration::ZERO, true), (SHORT_YIELD, false)] {
            let now = START + back_after;
            assert_eq!(idle.resume(now).and_then(|turns| turns.yield_time(|| now)).is_some(), yields);
        }
    }

    #[test]
    fn place_counts_from_the_arrival_or_the_last_turn() {
        let (mut turns, later) = (Turns::new(START + MAX_SERIES), START + MAX_BUSY_TIME);
        assert_eq!(turns.take_place(START), START);
        assert_eq!(turns.take_place(later), START, "the first caller has given up");
        turns.end_turn(later);
        assert_eq!(turns.take_place(START), later);
        turns.end_turn(later);
        assert_eq!(turns.take_place(later + MAX_SERIES), later + MAX_SERIES);
    }
}
