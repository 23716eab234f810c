//! What a node has to tell its clients at once. The caller of the node may hold a lock that these clients
//! need, so it decides when.

use std::cell::RefCell;
use std::collections::VecDeque;

type Delivery = Box<dyn FnOnce() + Send>;

#[derive(Default)]
#[must_use = "run them when no lock is held"]
pub(crate) struct Deliveries(Vec<Delivery>);

thread_local! {
    /// `Some` while this thread runs deliveries.
    static BACKLOG: RefCell<Option<VecDeque<Delivery>>> = const { RefCell::new(None) };
}

impl Deliveries {
    pub(crate) fn of(delivery: impl FnOnce() + Send + 'static) -> Self {
        Deliveries(vec![Box::new(delivery)])
    }

    pub(crate) fn append(&mut self, mut later: Deliveries) {
        if self.0.is_empty() {
            return *self = later;
        }
        self.0.append(&mut later.0);
    }

    /// A delivery can cause further ones. The outermost call on a thread runs them all in a loop, so they
    /// keep their order, and the stack does not grow.
    pub(crate) fn run(mut self) {
        if self.0.is_empty() {
            return;
        }
        let is_outermost = BACKLOG.try_with(|backlog| match &mut *backlog.borrow_mut() {
            Some(backlog) => {
                backlog.extend(self.0.drain(..));
                false
            }
            none => {
                *none = Some(std::mem::take(&mut self.0).into());
                true
            }
        });
        match is_outermost {
            Ok(true) => {
                let _end = EndOfLoop;
                while let Some(delivery) = BACKLOG.with_borrow_mut(|backlog| backlog.as_mut()?.pop_front()) {
                    delivery();
                }
            }
            Ok(false) => {}
            // The thread is ending.
            Err(_) => self.0.into_iter().for_each(|delivery| delivery()),
        }
    }
}

/// Also after a panic, for example in a waker.
struct EndOfLoop;

impl Drop for EndOfLoop {
    fn drop(&mut self) {
        drop(BACKLOG.take());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn delivery_that_another_one_causes_runs_after_the_earlier_ones() {
        let (sender, received) = mpsc::channel();
        let send = |number| {
            let sender = sender.clone();
            Deliveries::of(move || sender.send(number).expect("the receiver exists"))
        };
        let third = send(3);
        let mut deliveries = send(1);
        deliveries.append(Deliveries::of(|| third.run()));
        deliveries.append(send(2));
        deliveries.run();
        assert_eq!(received.try_iter().collect::<Vec<_>>(), [1, 2, 3]);
    }
}
