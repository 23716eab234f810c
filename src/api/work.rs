//! Names the future that a closure returns.
//!
//! The future of a call such as [`Mutex::run`](crate::Mutex::run) does not borrow the mutex. Rust only allows
//! this if all type parameters have names. A third parameter for the future of the closure would break
//! programs that write `run::<u32, _>(..)`.

/// A closure or function with these arguments, for example `(LockHandle,)`.
pub trait Returns<Arguments> {
    /// The type of its result.
    type Value;
}

impl<W: FnOnce(A) -> V, A, V> Returns<(A,)> for W {
    type Value = V;
}

impl<W: FnOnce(A, B) -> V, A, B, V> Returns<(A, B)> for W {
    type Value = V;
}

/// The future that `W` returns.
pub(super) type FutureOf<W, Arguments> = <W as Returns<Arguments>>::Value;
