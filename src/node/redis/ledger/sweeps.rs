//! Deletes the ended shadows that no new one sweeps: those of a namespace that is no longer busy.

use std::collections::BTreeSet;
use std::ops::Bound;

use redis::{Cmd, Value as Wire};

use crate::node::redis::codec::errors::is_unknown_script;
use crate::node::redis::scripts::{SWEEP, ScriptCall};
use crate::protocol::wire::Key;

/// The name of a namespace on the server.
pub(crate) type Namespace = Box<[u8]>;

/// Kept over reconnects.
#[derive(Default)]
pub(crate) struct Sweeps {
    /// The namespaces other than the client's own, in which it may have left a shadow.
    others: BTreeSet<Namespace>,
    last_swept: Namespace,
    needs_text: bool,
}

impl Sweeps {
    /// Records a shadow in another namespace than the client's own.
    pub(crate) fn remember(&mut self, key: &Key) {
        if !self.others.contains(key.namespace()) {
            self.others.insert(key.namespace().into());
        }
    }

    /// Returns the sweeps of the client's own namespace, and of the next other one.
    pub(crate) fn next(&mut self, own: &[u8], only_call: Option<ScriptCall>) -> Vec<(Namespace, Cmd)> {
        let later = self.others.range::<[u8], _>((Bound::Excluded(&*self.last_swept), Bound::Unbounded));
        let other = later.chain(&self.others).next().cloned();
        self.last_swept = other.clone().unwrap_or_default();
        let call = if std::mem::take(&mut self.needs_text) { ScriptCall::Eval } else { ScriptCall::EvalSha };
        let sweep = |namespace: Namespace| {
            let keys = [Key::marker_of(&namespace).concat(), Key::ledger_of(&namespace).concat()];
            (namespace, SWEEP.command(only_call.unwrap_or(call)).arg(2).arg(&keys).take())
        };
        [own.into()].into_iter().chain(other).map(sweep).collect()
    }

    /// A refusal is ignored: the next sweep tries again.
    pub(crate) fn receive(&mut self, namespace: &[u8], reply: &Wire) {
        self.needs_text |= is_unknown_script(reply);
        if *reply == Wire::Int(1) {
            self.others.remove(namespace);
        }
    }
}
