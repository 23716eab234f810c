//! Whether the value that a job returns is a success.
//!
//! There is no implementation for all other types: it would count each unknown wrapper of a failure as a
//! success.

use std::convert::Infallible;
use std::process::{ExitStatus, Output};

use super::outcome::{Once, Skipped};
use crate::api::lock::run::{Finished, Tried};

/// What a job returns: `()` or a `Result`. Only a successful job is recorded as done, except with
/// [`at_most_once`](crate::OnceJob::at_most_once). A failure is logged as a warning, without its error.
///
/// `Ok` is a success only if the [value inside](JobValue) is one, too. So the `Ok(Err(..))` of a `timeout`
/// around failed work is a failure.
#[diagnostic::on_unimplemented(message = "a job must return `()` or a `Result`, not `{Self}`")]
pub trait JobResult {
    /// Returns whether the job was successful.
    fn is_success(&self) -> bool;
}

impl JobResult for () {
    fn is_success(&self) -> bool {
        true
    }
}

impl<T: JobValue, E> JobResult for Result<T, E> {
    fn is_success(&self) -> bool {
        !self.is_failure()
    }
}

/// A value inside the `Ok` of a [job's result](JobResult). It can show that the job has failed after all.
///
/// | type | is a failure if |
/// |---|---|
/// | `()`, numbers, strings, [`Success`] | never |
/// | `Result` | it is `Err`, or contains a failure |
/// | `Option`, `Vec`, arrays, slices, tuples, `Box`, references | it contains a failure. `None` does not |
/// | [`ExitStatus`], [`Output`] | the program has not exited with 0 |
/// | [`Tried`] | the lock was held by another caller, or the work has failed |
/// | [`Finished`] | the lock was lost, or the work has failed |
/// | [`Once`] | it is `Skipped(Running)` or `NotRecorded`, or the inner job has failed |
///
/// Wrap any other value in [`Success`], or implement this trait for your type. That includes `bool`, because
/// `false` can mean either:
///
/// ```compile_fail,E0277
/// # async fn example(job: redlock_quorum::OnceJob) {
/// let _outcome = job.run(async |_lock| std::fs::exists("report.csv")).await;
/// # }
/// ```
#[diagnostic::on_unimplemented(
    message = "it is unknown whether a `{Self}` inside the `Ok` of a job is a success",
    note = "if it always is one, wrap it in `redlock_quorum::Success`, as in `result.map(Success)`",
    note = "otherwise, return `Err` for a failure, or implement `JobValue` for your own type"
)]
pub trait JobValue {
    /// Returns whether the job has failed, although it has returned `Ok`.
    fn is_failure(&self) -> bool;
}

/// Makes any value inside the `Ok` of a job a success, whatever it contains: see [`JobValue`].
///
/// ```
/// # async fn example(job: redlock_quorum::OnceJob) {
/// use redlock_quorum::Success;
///
/// let _outcome = job.run(async |_lock| std::fs::exists("report.csv").map(Success)).await;
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Success<T>(pub T);

impl<T> JobValue for Success<T> {
    fn is_failure(&self) -> bool {
        false
    }
}

macro_rules! never_fail {
    ($($Type:ty),+) => {$(
        impl JobValue for $Type {
            fn is_failure(&self) -> bool {
                false
            }
        }
    )+};
}

never_fail!((), Infallible, str, String, f32, f64);
never_fail!(u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize);

impl<T: JobValue, E> JobValue for Result<T, E> {
    fn is_failure(&self) -> bool {
        self.as_ref().map_or(true, T::is_failure)
    }
}

impl<T: JobValue> JobValue for Option<T> {
    fn is_failure(&self) -> bool {
        self.as_ref().is_some_and(T::is_failure)
    }
}

impl<T: JobValue> JobValue for [T] {
    fn is_failure(&self) -> bool {
        self.iter().any(T::is_failure)
    }
}

impl<T: JobValue, const N: usize> JobValue for [T; N] {
    fn is_failure(&self) -> bool {
        self.as_slice().is_failure()
    }
}

impl<T: JobValue> JobValue for Vec<T> {
    fn is_failure(&self) -> bool {
        self.as_slice().is_failure()
    }
}

impl<T: JobValue + ?Sized> JobValue for &T {
    fn is_failure(&self) -> bool {
        T::is_failure(self)
    }
}

impl<T: JobValue + ?Sized> JobValue for Box<T> {
    fn is_failure(&self) -> bool {
        T::is_failure(self)
    }
}

/// Implements the trait for this tuple and all shorter ones.
macro_rules! tuples {
    () => {};
    ($First:ident $first:ident $(, $Type:ident $value:ident)*) => {
        impl<$First: JobValue, $($Type: JobValue),*> JobValue for ($First, $($Type),*) {
            fn is_failure(&self) -> bool {
                let ($first, $($value),*) = self;
                $first.is_failure() $(|| $value.is_failure())*
            }
        }

        tuples!($($Type $value),*);
    };
}

tuples!(A a, B b, C c, D d, E e, F f, G g, H h, I i, J j, K k, L l);

impl JobValue for ExitStatus {
    fn is_failure(&self) -> bool {
        !self.success()
    }
}

impl JobValue for Output {
    fn is_failure(&self) -> bool {
        self.status.is_failure()
    }
}

impl<T: JobValue> JobValue for Tried<T> {
    fn is_failure(&self) -> bool {
        match self {
            Tried::Ran(value) => value.is_failure(),
            Tried::Held => true,
        }
    }
}

impl<T: JobValue> JobValue for Finished<T> {
    fn is_failure(&self) -> bool {
        match self {
            Finished::Held(value) => value.is_failure(),
            Finished::Lost(_) => true,
        }
    }
}

impl<T: JobResult> JobValue for Once<T> {
    fn is_failure(&self) -> bool {
        match self {
            Once::Ran(result) => !result.is_success(),
            Once::Skipped(Skipped::Done) => false,
            // The work may be half done.
            Once::Skipped(Skipped::Running) | Once::NotRecorded(_) => true,
        }
    }
}
