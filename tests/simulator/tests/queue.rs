//! On a healthy network, waiters get the lock in the order of their arrival, whatever the clocks of the nodes show.

use std::sync::Arc;
use std::time::Duration;

use harness::size::sized;
use simulator::check::Checker;
use simulator::choose::{Chooser, Seeded};
use simulator::protocol::event::Notice;
use simulator::protocol::reservation::is_reservation;
use simulator::protocol::settings::LockOptions;
use simulator::scope::{AcquireCall, Queueing, Scope, Sort, StepWeights};
use simulator::world::{ClientIndex, Note, Span, Step, WireId, World};

const CLIENTS: usize = 4;

/// The time between two arrivals. It exceeds the error that a waiter tolerates in its ticket.
const GAP: Duration = Duration::from_millis(80);

/// A world in which the test decides what the callers do. Messages arrive in a random order, within a few milliseconds.
struct Run {
    world: World,
    checker: Checker,
    chance: Seeded,
    winners: Vec<ClientIndex>,
}

impl Run {
    /// Every second seed has fenced locks.
    fn new(seed: u64) -> Run {
        let drawn = if seed.is_multiple_of(2) {
            Scope::drawn(seed, &[], None)
        } else {
            Scope::drawn_with_fences(seed, &[])
        };
        let mut chance = Seeded::new(seed);
        let config = LockOptions::default().check(&drawn.options[0].config.nodes).expect("valid settings");
        let call = AcquireCall { config: config.into(), wait: Some(Duration::MAX), without_restarts: false };
        let skews =
            (0..drawn.nodes).map(|_| Duration::from_millis(chance.one_of(&[0, 30, 400, 60_000]))).collect();
        let spans = vec![(Span::Micros(200), 1)];
        let mut scope = Scope {
            clients: CLIENTS,
            queueing: Queueing::All,
            options: vec![call],
            skews,
            connects_late: false,
            messages_are_lost: false,
            weather: StepWeights { spans, wake: 10, arrive: 10, hear: 10, ..StepWeights::default() },
            ..drawn
        };
        if let Sort::Fenced { wall_clocks, .. } = &mut scope.sort {
            wall_clocks.resize(CLIENTS, 0);
        }
        Run { world: World::new(Arc::new(scope)), checker: Checker::default(), chance, winners: Vec::new() }
    }

    fn step(&mut self, step: Step) {
        self.world.perform(step);
        self.checker.look(&self.world).expect("no violation");
        let wins =
            self.world.notes().iter().filter(|note| matches!(note, Note::Told { notice: Notice::Won, .. }));
        self.winners.extend(wins.map(Note::client));
    }

    /// Takes the steps of callers, and then runs the network for one [`GAP`].
    fn play(&mut self, steps: &[Step]) {
        steps.iter().for_each(|step| self.step(*step));
        let (until, mut offers) = (self.world.now() + GAP, Vec::new());
        while self.world.now() < until {
            self.world.offers(&mut offers);
            let place = self.chance.choose(&offers).expect("time can pass");
            self.step(offers[place].step);
        }
    }

    /// The clients begin to wait one after the other. Returns their order, which depends on the seed.
    fn line_up(&mut self) -> [ClientIndex; CLIENTS] {
        let mut order: [_; CLIENTS] = std::array::from_fn(|client| client);
        for last in 1..CLIENTS {
            order.swap(last, self.chance.below(last as u64 + 1) as usize);
        }
        // The first one waits, too. Without a reading of the first node's clock, its next ticket would come from each node's own.
        let [first, .., last] = order;
        for step in [
            Step::Begin { client: last, wish: 0 },
            Step::Begin { client: first, wish: 0 },
            Step::Release { client: last },
        ] {
            self.play(&[step]);
        }
        assert_eq!(self.winners.remove(0), last);
        order[1..].iter().for_each(|&client| self.play(&[Step::Begin { client, wish: 0 }]));
        order
    }
}

/// Each holder wants the lock again at once, and must not overtake the waiters.
#[test]
fn waiters_with_skewed_node_clocks_win_in_order_of_arrival() {
    for seed in 0..sized(100, 5_000) {
        let mut run = Run::new(seed);
        let expected = run.line_up().repeat(3);
        for (turn, &client) in expected.iter().enumerate() {
            assert_eq!(run.winners, expected[..=turn], "seed {seed}");
            run.play(&[Step::Release { client }, Step::Begin { client, wish: 0 }]);
        }
    }
}

/// The window of a reservation is longer than a [`GAP`], so the next waiter has not waited for its end.
#[test]
fn dropped_waiter_passes_its_reservation_to_the_next() {
    for seed in 0..sized(100, 5_000) {
        let mut run = Run::new(seed);
        let [holder, dropped, next, _] = run.line_up();
        run.step(Step::Release { client: holder });
        for node in 0..run.world.scope().nodes {
            let id = WireId { client: holder, node, number: 0 };
            // An earlier command can still be in flight.
            while !run.world.standing().iter().any(|(at, value, _)| *at == node && is_reservation(value)) {
                let mut offers = Vec::new();
                run.world.offers(&mut offers);
                assert!(
                    offers.iter().any(|offer| offer.step == Step::Arrive(id)),
                    "seed {seed}: no reservation"
                );
                run.step(Step::Arrive(id));
            }
        }
        run.play(&[Step::Abandon { client: dropped }]);
        assert_eq!(run.winners, [holder, next], "seed {seed}");
    }
}
