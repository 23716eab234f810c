//! Random and replayed choices.

use simulator::choose::{Chooser, Offer, Replay, Seeded};
use simulator::world::Step;

fn offers(weights: &[u32]) -> Vec<Offer> {
    let offer = |(client, weight): (usize, &u32)| Offer { weight: *weight, step: Step::Tick { client } };
    weights.iter().enumerate().map(offer).collect()
}

#[test]
fn seeded_choices_follow_the_weights() {
    let offers = offers(&[3, 0, 1]);
    let mut counts = [0; 3];
    let (mut one, mut other) = (Seeded::new(7), Seeded::new(7));
    for _ in 0..4_000 {
        let place = one.choose(&offers);
        assert_eq!(place, other.choose(&offers));
        counts[place.expect("an offer")] += 1;
    }
    assert_eq!(counts[1], 0);
    assert!((2_800..3_200).contains(&counts[0]), "{counts:?}");
    assert_eq!(Seeded::new(7).choose(&[]), None);
}

#[test]
fn replay_skips_impossible_steps() {
    let [first, _, third] = offers(&[1, 1, 1])[..] else { panic!() };
    let mut replay = Replay::new([third.step, Step::Tick { client: 9 }, first.step]);
    let offers = offers(&[1, 1, 1]);
    assert_eq!(
        [replay.choose(&offers), replay.choose(&offers), replay.choose(&offers)],
        [Some(2), Some(0), None]
    );
}
