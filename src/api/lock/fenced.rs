//! Locks with fencing tokens: numbers that increase with each acquisition, so that a store can reject a
//! former holder.

use std::fmt;
use std::future::Future;
use std::ops::Deref;

use crate::api::lock::guard::Guard;
use crate::api::lock::inspect::{Inspection, Question};
use crate::api::lock::kind::Kind;
use crate::api::lock::mutex::Mutex;
use crate::client::claim::Purpose;
use crate::client::request::LockRequest;
use crate::error::{AcquireError, InspectError, ReleaseError};
use crate::protocol::fencing::token::FencingToken;

/// A [`Mutex`] that returns a [`FencingToken`] with each lock. Your store remembers the largest token and
/// rejects smaller ones. This protects your data even if a holder was paused for longer than its ttl.
///
/// Acquiring normally takes one round trip, and sometimes two. The rules are stricter than for a plain mutex:
///
/// * After a restart, a flush, the eviction of a ledger or a failover, a node cannot vote for new locks until at least
///   [`max_ttl`](crate::RedlockBuilder::max_ttl) after a client of fenced locks or elections has noticed it,
///   or until you call [`bootstrap`](crate::Redlock::bootstrap).
/// * The first fenced lock in a namespace waits for `max_ttl`, too.
/// * All clients of a namespace must use the same node addresses in the same order, and the same `max_ttl`.
///   The nodes refuse other clients with [`AcquireError::Refused`], but
///   [not in every case](crate::FencingAfterDataLoss::TrustTheClock). A single server
///   may have several direct addresses.
/// * The Redis user needs the ACL permissions for `INFO` and `TIME`.
///
/// A token protects your store, but does not prevent
/// [two holders](crate::guide::guarantees#ways-to-get-two-holders).
///
/// A plain and a fenced mutex on the same resource exclude each other. After
/// [`force_release`](FencedMutex::force_release), the next fenced holder gets a larger token, so your store
/// can reject the former one.
///
/// The work of [`run`](FencedMutex::run) gets the token as its second argument.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use redlock_quorum::FencingToken;
/// # use redlock_quorum::testing::MemoryNodes;
///
/// /// A store that checks the token with each access. In SQL, this is a condition in the `WHERE` clause.
/// #[derive(Default)]
/// struct Account {
///     largest_token: u64,
///     cents: i64,
/// }
///
/// impl Account {
///     /// Reads the balance and stores the token, so that no former holder can write after this read.
///     fn claim(&mut self, token: FencingToken) -> Result<i64, &'static str> {
///         if token.as_u64() < self.largest_token {
///             return Err("another client has acquired the lock since");
///         }
///         self.largest_token = token.as_u64();
///         Ok(self.cents)
///     }
///
///     fn write(&mut self, token: FencingToken, cents: i64) -> Result<(), &'static str> {
///         self.claim(token)?;
///         self.cents = cents;
///         Ok(())
///     }
/// }
///
/// # let nodes = MemoryNodes::new(3);
/// # let (redlock, other) = (nodes.redlock(), nodes.redlock());
/// # let mut account = Account::default();
/// let paused = redlock.fenced_mutex("account/1").acquire().await?;
/// # nodes.lose("account/1");
/// // This process is paused for longer than the ttl, and another client acquires the lock.
/// let guard = other.fenced_mutex("account/1").acquire().await?;
/// let cents = account.claim(guard.fencing_token())?;
///
/// // Then the paused process continues, and does not know yet that it lost the lock.
/// assert!(account.write(paused.fencing_token(), 0).is_err());
/// account.write(guard.fencing_token(), cents + 100)?;
/// # Ok(())
/// # }
/// ```
#[doc(alias = "fencing token")]
#[derive(Clone)]
#[must_use = "this does not acquire the lock: call `acquire` or `run`"]
pub struct FencedMutex(pub(super) Mutex);

impl FencedMutex {
    pub(crate) fn new(mutex: Mutex) -> Self {
        FencedMutex(mutex.edit(|request| request.purpose = Purpose::Fenced))
    }
}

impl Kind for FencedMutex {
    type State = Inspection;

    fn edit(self, change: impl Fn(&mut LockRequest)) -> Self {
        FencedMutex(self.0.edit(change))
    }

    fn wait(&self) -> impl Future<Output = Result<Guard, AcquireError>> {
        self.0.wait()
    }

    fn try_once(&self) -> impl Future<Output = Result<Guard, AcquireError>> {
        self.0.try_once()
    }

    fn ask(&self, question: Question) -> impl Future<Output = Result<Inspection, InspectError>> {
        self.0.ask(question)
    }
}

impl fmt::Debug for FencedMutex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A held lock with its [`FencingToken`]. It has all methods of [`Guard`].
#[must_use = "bind the guard to a name, such as `_guard`: `let _ =` releases the lock at once"]
pub struct FencedGuard {
    pub(crate) guard: Guard,
    token: FencingToken,
}

impl FencedGuard {
    pub(crate) fn new(guard: Guard) -> Self {
        FencedGuard { token: guard.handle().token(), guard }
    }

    /// A number larger than the token of every earlier lock on this resource. It stays the same while the
    /// lock is held.
    ///
    /// Pass it to your store with each read and write. If too few nodes certainly know the largest token, new
    /// ones [follow the clocks](crate::FencingAfterDataLoss). They can go back if a node has lost data and a
    /// clock is wrong, or if a client has a wrong list of servers. **Both cases can also give two holders:**
    /// see the [causes and the remedy](crate::FencingAfterDataLoss::TrustTheClock).
    #[doc(alias = "token")]
    pub fn fencing_token(&self) -> FencingToken {
        self.token
    }

    /// Releases the lock and waits for the confirmation, like [`Guard::release`].
    ///
    /// # Errors
    ///
    /// See [`ReleaseError`]. Your work is already done, so do not repeat it because of an error.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the lock is still released.
    #[doc(alias = "unlock")]
    pub async fn release(self) -> Result<(), ReleaseError> {
        self.guard.release().await
    }
}

impl Deref for FencedGuard {
    type Target = Guard;

    fn deref(&self) -> &Guard {
        &self.guard
    }
}

impl fmt::Debug for FencedGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FencedGuard").field("guard", &self.guard).field("token", &self.token).finish()
    }
}

impl From<FencingToken> for u64 {
    fn from(token: FencingToken) -> u64 {
        token.as_u64()
    }
}

impl From<u64> for FencingToken {
    /// Converts a token that was read from a store.
    fn from(number: u64) -> FencingToken {
        FencingToken::new(number)
    }
}

/// Serializes the token as a number.
#[cfg(feature = "serde")]
impl serde::Serialize for FencingToken {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(self.as_u64())
    }
}

/// Reads the token from a number.
#[cfg(feature = "serde")]
impl<'a> serde::Deserialize<'a> for FencingToken {
    fn deserialize<D: serde::Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        u64::deserialize(deserializer).map(FencingToken::new)
    }
}

#[cfg(test)]
mod tests {
    #[cfg(feature = "serde")]
    #[test]
    fn fencing_token_in_json_is_a_number() {
        use super::FencingToken;
        let fence = FencingToken::new(1_800_000_000_000_000);
        let text = serde_json::to_string(&fence).expect("a number");
        assert_eq!(text, "1800000000000000");
        assert_eq!(serde_json::from_str::<FencingToken>(&text).expect("a number"), fence);
        assert!(serde_json::from_str::<FencingToken>("-1").is_err());
    }
}
