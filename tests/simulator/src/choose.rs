//! Decides which step comes next. The world offers the possible steps, each with a weight, and a chooser picks one: [`Seeded`] at
//! random, [`Replay`] from a recorded list.

use std::collections::VecDeque;

use super::world::Step;
use crate::entropy::SeededEntropy;

/// A possible next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The probability of the step, relative to the other offers.
    pub weight: u32,
    /// The step.
    pub step: Step,
}

/// Picks the next step.
pub trait Chooser {
    /// Returns the index of one of the `offers`, or `None` to end the history.
    fn choose(&mut self, offers: &[Offer]) -> Option<usize>;
}

/// Random choices from a seed. The same seed gives the same choices, even after an update of a dependency.
#[derive(Debug)]
pub struct Seeded(SeededEntropy);

impl Seeded {
    /// Creates the random choices of a seed.
    pub fn new(seed: u64) -> Self {
        Seeded(SeededEntropy::new(seed, 0))
    }

    /// The next 64 random bits.
    pub fn bits(&mut self) -> u64 {
        self.0.number()
    }

    /// Returns a random number below `bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.below(bound)
    }

    /// Returns true with this probability.
    pub fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Returns one of the `choices`.
    pub fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        let place = usize::try_from(self.below(choices.len() as u64)).unwrap_or(0);
        choices[place]
    }
}

impl Chooser for Seeded {
    fn choose(&mut self, offers: &[Offer]) -> Option<usize> {
        let total: u64 = offers.iter().map(|offer| u64::from(offer.weight)).sum();
        if total == 0 {
            return None;
        }
        let mut left = self.below(total);
        offers.iter().position(|offer| {
            let weight = u64::from(offer.weight);
            let hit = left < weight;
            left = left.saturating_sub(weight);
            hit
        })
    }
}

/// Repeats a list of steps. Skips steps that are not possible, for example because an earlier step was removed from the list.
#[derive(Clone, Debug)]
pub struct Replay(VecDeque<Step>);

impl Replay {
    /// Repeats these steps in order.
    pub fn new(steps: impl IntoIterator<Item = Step>) -> Self {
        Replay(steps.into_iter().collect())
    }
}

impl Chooser for Replay {
    fn choose(&mut self, offers: &[Offer]) -> Option<usize> {
        while let Some(step) = self.0.pop_front() {
            let place = offers.iter().position(|offer| offer.step == step);
            if place.is_some() {
                return place;
            }
        }
        None
    }
}
