//! The ledger in `diagnose` and `bootstrap`. Both take their own look, because a read-only client takes no
//! other, and that of an idle one is seconds old.

use std::time::Duration;

use futures::future::{try_join_all, try_join4};
use redis::Value as Wire;
use tokio::sync::oneshot::error::RecvError;

use super::access::{denied, is_denied, no_access, probes, write_probe};
use super::questions::{self, Action};
use crate::node::facts::{LedgerFacts, WitnessFacts};
use crate::node::redis::context::NodeContext;
use crate::node::redis::info::Info;
use crate::node::redis::mailbox::Mailbox;
use crate::node::redis::scripts::ScriptCall;
use crate::protocol::ledger::Verdict;
use crate::protocol::voter::readiness::Use;
use crate::protocol::voter::wait::{Wait, WaitCause};
use crate::protocol::voter::witness::{Replacement, WitnessState};
use crate::protocol::wire::{Key, Refusal};
use crate::system::clock::{Clock, SystemClock};

/// Returns what the next vote for this plain lock would find. Changes nothing.
pub(crate) async fn facts(
    node: &NodeContext,
    mailbox: &Mailbox,
    lock: &Key,
) -> Result<LedgerFacts, RecvError> {
    let refused = |refusal| LedgerFacts { witness: WitnessFacts::Refused(refusal), unclean: None };
    let ledgers = [node.notifications.any_lock().ledger().concat(), lock.ledger().concat()];
    let (probed, written, headers, statistics) = try_join4(
        try_join_all(probes(lock).map(|probe| mailbox.ask(probe))),
        mailbox.ask(write_probe(lock)),
        try_join_all(ledgers.iter().map(|ledger| call(mailbox, ledger, Action::Read))),
        try_join_all(questions::statistics().map(async |question| mailbox.ask(question).await)),
    )
    .await?;
    if let Some(no_access) = no_access(lock, &probed) {
        return Ok(refused(no_access.refusal));
    }
    if is_denied(&written) {
        return Ok(refused(denied(&ledgers[1])));
    }
    let settings = node.voter_settings();
    if !settings.is_protected() {
        return Ok(LedgerFacts::default());
    }
    let refusal = |at: usize| questions::refusal_in(&headers[at..=at], &ledgers[at], &node.target);
    if let Some(refusal) = refusal(0).or_else(|| refusal(1)) {
        return Ok(refused(refusal));
    }
    let (info, commands) = (Info::of(&statistics[0]), Info::of(&statistics[1]));
    let [own, of_lock] =
        [0, 1].map(|at| questions::full_look(&headers[at..=at], &info, &commands, &node.target));

    let now = SystemClock.now();
    let is_unclean = of_lock.present_verdict == Some(Verdict::Unclean);
    let unclean = of_lock.doubt.filter(|doubt| doubt.is_judged || is_unclean);
    let of_ledger = unclean.map_or(Duration::ZERO, |doubt| settings.wait_of_ledger(doubt.age));
    let mut check = node.readiness().witness().clone();
    let state = check.receive(now, &own);
    let wait = Wait { from: check.waits().plain, cause: WaitCause::Witness(check.loss()) };
    let witness = if wait.from.max(now + of_ledger) <= now.max(node.wait(Use::Read).from) {
        WitnessFacts::Ready
    } else if !of_ledger.is_zero() {
        WitnessFacts::Young { ready_in: of_ledger.max(wait.from.since(now)), cause: WaitCause::EvictedLedger }
    } else if settings.is_read_only && state != WitnessState::Intact {
        WitnessFacts::Unwritten(wait.cause)
    } else {
        WitnessFacts::Young { ready_in: wait.from.since(now), cause: wait.cause }
    };
    Ok(LedgerFacts { witness, unclean })
}

/// See [`Node::bootstrap_ledger`](crate::node::Node::bootstrap_ledger).
pub(crate) async fn bootstrap(
    node: &NodeContext,
    mailbox: &Mailbox,
    lock: &Key,
    age: Duration,
) -> Result<(), RecvError> {
    let ledger = lock.ledger().concat();
    let header = call(mailbox, &ledger, Action::Bootstrap).await?;
    let found = questions::look(&[header], &Info::of(&Wire::Nil), &node.target);
    let is_own = lock.namespace() == node.notifications.namespace();
    if is_own && found.age().is_none_or(|present| present < age) {
        let replacement = Replacement { database: found.database, overwrites: true };
        call(mailbox, &ledger, Action::Replace(replacement, age)).await?;
    }
    Ok(())
}

/// Calls `header.lua` in whichever way the server accepts.
async fn call(mailbox: &Mailbox, ledger: &[u8], action: Action<'_>) -> Result<Wire, RecvError> {
    let ask = |call| mailbox.ask(questions::header_script(ledger, action, call));
    let by_hash = ask(ScriptCall::EvalSha).await?;
    let Wire::ServerError(error) = &by_hash else { return Ok(by_hash) };
    let lacks_script = Refusal::from_code(error.code()) == Refusal::NoScript;
    Ok(match ask(ScriptCall::Eval).await? {
        Wire::ServerError(_) if lacks_script => by_hash,
        with_text => with_text,
    })
}
