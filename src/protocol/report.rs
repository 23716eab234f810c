//! What each node replied, for results and errors.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::quorum::Quorum;
use super::time::Instant;
use super::wire::{Answer, Key, NodeAnswer, NodeIndex, Refusal, Unknown};

/// What each node replied. `{}` prints one line, `{:#}` one line for each node.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Report {
    quorum: Quorum,
    nodes: Arc<[NodeReport]>,
    /// Only set if the text must name the lock, because the caller may have several.
    key: Option<Key>,
}

impl Report {
    pub(crate) fn new(quorum: Quorum, mut nodes: Arc<[NodeReport]>) -> Self {
        if let [node] = Arc::make_mut(&mut nodes) {
            node.is_only_node = true;
        }
        Report { quorum, nodes, key: None }
    }

    /// Names the lock in the text of the report.
    pub(crate) fn about(self, key: &Key) -> Self {
        Report { key: Some(key.clone()), ..self }
    }

    pub(crate) fn key(&self) -> Option<&Key> {
        self.key.as_ref()
    }

    /// The messages about one server speak of no votes and no majority.
    pub(crate) fn has_one_node(&self) -> bool {
        self.nodes.len() == 1
    }

    /// Returns why a question has no quorum. A node that refuses it, or cannot vote yet, has answered.
    pub(crate) fn why_no_quorum(&self) -> &'static str {
        let refused = self.count(|answer| matches!(answer.reply, Answer::Unknown(Unknown::Refused(_))));
        let replied = self.count(|answer| !matches!(answer.reply, Answer::Unknown(_)));
        let waits = self.nodes.iter().any(NodeReport::waits);
        match refused + replied >= self.majority() {
            true if refused > 0 && self.has_one_node() => "the server refused the command",
            true if waits && self.has_one_node() => "the server may have lost locks",
            _ if self.has_one_node() => "the server did not answer",
            true if refused > 0 => "too many nodes refused the command",
            true if waits => "too few nodes can vote yet",
            _ => "no majority of the nodes answered",
        }
    }

    /// Returns whether nodes have refused the command, and the other failures alone would leave a quorum.
    pub(crate) fn is_blocked_by_refusals(&self) -> bool {
        let refused = self.count(|answer| matches!(answer.reply, Answer::Unknown(Unknown::Refused(_))));
        refused > 0 && self.unknown() - refused <= self.quorum.tolerated_failures()
    }

    /// Adds to each node that cannot vote yet why this is so. `why` also gets the end of the wait.
    pub(crate) fn explain_waits(&mut self, why: impl Fn(NodeIndex, Instant) -> Arc<str>) {
        for index in 0..self.nodes.len() {
            if let NodeReply::Answer(NodeAnswer { votes_from: Some(from), .. }) = self.nodes[index].said {
                Arc::make_mut(&mut self.nodes)[index].waits_because = Some(why(index, from));
            }
        }
    }

    /// Like [`explain_waits`](Self::explain_waits), if the nodes cannot vote until an operator acts.
    pub(crate) fn explain_endless_waits(&mut self, why: &Arc<str>) {
        for node in Arc::make_mut(&mut self.nodes).iter_mut().filter(|node| node.waits()) {
            (node.ready_in, node.waits_because) = (None, Some(why.clone()));
        }
    }

    /// The nodes, in the configured order.
    pub fn nodes(&self) -> &[NodeReport] {
        &self.nodes
    }

    /// The number of nodes that make a majority.
    pub fn majority(&self) -> usize {
        self.quorum.majority()
    }

    /// The number of nodes that can vote, and granted, extended or released the lock, or stored a leader's
    /// text.
    pub fn granted(&self) -> usize {
        self.count(|answer| answer.eligible().is_some_and(is_yes))
    }

    /// The number of nodes that can vote, and denied the lock or lacked this client's key. Replies that only
    /// show the holder do not count.
    pub fn denied(&self) -> usize {
        let no = |answer: &Answer| {
            matches!(
                answer,
                Answer::Denied
                    | Answer::DeniedWithToken(_)
                    | Answer::Restored
                    | Answer::Missing
                    | Answer::Foreign
            )
        };
        self.count(|answer| answer.eligible().is_some_and(no))
    }

    /// The number of nodes that timed out, failed, refused, or cannot vote.
    pub fn unknown(&self) -> usize {
        self.count(NodeAnswer::is_not_a_vote)
    }

    fn count(&self, what: impl Fn(&NodeAnswer) -> bool) -> usize {
        self.nodes
            .iter()
            .filter(|node| matches!(&node.said, NodeReply::Answer(answer) if what(answer)))
            .count()
    }

    /// Writes one line for each node.
    fn list(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(key) = &self.key {
            writeln!(f, "{key:?}:")?;
        }
        let width = self.nodes.iter().map(|node| node.name.len()).max().unwrap_or(0);
        for (place, node) in self.nodes.iter().enumerate() {
            let end = if place == 0 { "" } else { "\n" };
            write!(f, "{end}{:width$}  {}", node.name, node.in_words())?;
            if let Some(remedy) = node.remedy(&self.nodes) {
                write!(f, ": {remedy}")?;
            }
        }
        Ok(())
    }

    /// Returns why nodes did not vote, and what to do about it. Usually, several nodes have the same reason.
    fn problems(&self) -> Vec<(String, Vec<&str>)> {
        let mut problems: Vec<(String, Vec<&str>)> = Vec::new();
        for node in &*self.nodes {
            let Some(problem) = node.problem(&self.nodes) else { continue };
            match problems.iter_mut().find(|(known, _)| *known == problem) {
                Some((_, nodes)) => nodes.push(node.address()),
                None => problems.push((problem, vec![node.address()])),
            }
        }
        problems
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() {
            return self.list(f);
        }
        if let Some(key) = &self.key {
            write!(f, "{key:?} on ")?;
        }
        if let [node] = &*self.nodes {
            let what = node.problem(&self.nodes).unwrap_or_else(|| node.reply_in_words());
            return write!(f, "{}: {what}", node.name);
        }
        let mut kinds: Vec<(&str, usize)> = Vec::new();
        for node in &*self.nodes {
            let kind = node.said.kind();
            match kinds.iter_mut().find(|(known, _)| *known == kind) {
                Some((_, count)) => *count += 1,
                None => kinds.push((kind, 1)),
            }
        }
        let counts: Vec<_> = kinds.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        let (nodes, majority) = (self.quorum.nodes(), self.quorum.majority());
        write!(f, "{nodes} nodes: {} (majority {majority})", counts.join(", "))?;
        self.problems().iter().try_for_each(|(problem, nodes)| write!(f, "; {}: {problem}", nodes.join(", ")))
    }
}

impl fmt::Debug for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

fn is_yes(answer: &Answer) -> bool {
    let has_key = matches!(
        answer,
        Answer::Granted
            | Answer::GrantedWithToken
            | Answer::GrantedWithoutToken(_)
            | Answer::TokenRaised
            | Answer::Present
    );
    has_key || matches!(answer, Answer::Deleted { .. } | Answer::Kept { .. } | Answer::Proclaimed)
}

/// What one node replied.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct NodeReport {
    name: Arc<str>,
    said: NodeReply,
    after: Option<Duration>,
    ready_in: Option<Duration>,
    waits_because: Option<Arc<str>>,
    timing: Timing,
    is_only_node: bool,
}

/// When a round has stopped waiting for a node. This decides the remedy for a timeout.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Timing {
    /// The caller's own timeout came first.
    BeforeDeadline,
    AtDeadline,
    /// The client itself has missed the deadline by this time. The reply may have been waiting for it.
    Overdue(Duration),
}

impl NodeReport {
    /// Creates the report of a node that has answered, or for which an error is known. `after` is the time
    /// since the question.
    pub(crate) fn new(name: &Arc<str>, asked_at: Instant, answer: &NodeAnswer, after: Duration) -> Self {
        let votes_from = answer.votes_from.filter(|votes_from| *votes_from < Instant::NEVER);
        let ready_in = votes_from.map(|votes_from| votes_from.since(asked_at + after));
        NodeReport {
            name: name.clone(),
            said: NodeReply::Answer(answer.clone()),
            after: Some(after),
            ready_in,
            waits_because: None,
            timing: Timing::AtDeadline,
            is_only_node: false,
        }
    }

    pub(crate) fn with_timing(self, timing: Timing) -> Self {
        NodeReport { timing, ..self }
    }

    pub(crate) fn unheard(name: &Arc<str>, said: NodeReply) -> Self {
        NodeReport {
            name: name.clone(),
            said,
            after: None,
            ready_in: None,
            waits_because: None,
            timing: Timing::AtDeadline,
            is_only_node: false,
        }
    }

    /// The address of the node, without a password.
    pub fn address(&self) -> &str {
        &self.name
    }

    pub(crate) fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Returns whether the node did not vote.
    pub(crate) fn is_not_a_vote(&self) -> bool {
        !matches!(&self.said, NodeReply::Answer(answer) if !answer.is_not_a_vote())
    }

    /// Returns whether the node is not connected, has timed out or has refused the command.
    pub(crate) fn has_failed(&self) -> bool {
        self.unknown().is_some()
    }

    /// Returns whether the node has answered, but cannot vote yet.
    fn waits(&self) -> bool {
        matches!(&self.said, NodeReply::Answer(answer) if answer.votes_from.is_some())
    }

    /// A restart is only one of the causes, so it is not assumed.
    fn why_it_waits(&self) -> &str {
        self.waits_because.as_deref().unwrap_or("may have lost locks")
    }

    /// The time until the reply or the timeout. `None` if the node was not asked, or has not replied yet.
    pub fn after(&self) -> Option<Duration> {
        self.after
    }

    /// The time until the node can vote, counted from its reply, if it cannot vote yet, waiting helps, and
    /// the time is known.
    pub fn ready_in(&self) -> Option<Duration> {
        self.ready_in
    }

    /// Whether the node can vote, and granted, extended or released the lock, or stored a leader's text.
    pub fn is_granted(&self) -> bool {
        matches!(&self.said, NodeReply::Answer(answer) if answer.eligible().is_some_and(is_yes))
    }

    /// Returns what to do if the node did not vote.
    pub(crate) fn advice(&self) -> &'static str {
        self.unknown().map_or("wait until the node grants locks", Unknown::remedy)
    }

    fn unknown(&self) -> Option<&Unknown> {
        match &self.said {
            NodeReply::Answer(NodeAnswer { reply: Answer::Unknown(unknown), .. }) => Some(unknown),
            _ => None,
        }
    }

    /// Returns what to do if the node did not answer or has refused the command. `all` are the nodes of the
    /// client.
    fn remedy(&self, all: &[NodeReport]) -> Option<Cow<'static, str>> {
        let unknown = self.unknown()?;
        match (unknown, self.timing) {
            (Unknown::Timeout, Timing::BeforeDeadline) => {
                return Some("the timeout of the call was over: raise it, or check the load of the server and the network".into());
            }
            (Unknown::Timeout, Timing::Overdue(stall)) => {
                return Some(Cow::Owned(format!(
                    "this process did not run for at least {stall:.1?}, or did not poll the call: move blocking work to run_blocking"
                )));
            }
            _ => {}
        }
        if !matches!(unknown, Unknown::Refused(Refusal::OtherRules(Some(_)))) {
            return Some(unknown.remedy().into());
        }
        let ours: Vec<_> = all.iter().map(NodeReport::address).collect();
        Some(Cow::Owned(format!(
            "this client uses {}. Write the settings of the other clients here, too, or change theirs with wait_for_reconfigure and reconfigure(): see docs/operations.md#changing-the-servers",
            ours.join(", ")
        )))
    }

    /// Returns why the node did not vote, and what to do about it.
    fn problem(&self, all: &[NodeReport]) -> Option<String> {
        let Some(unknown) = self.unknown() else {
            return self.waits().then(|| self.why_it_waits().to_owned());
        };
        let cause = match (unknown, self.after) {
            (Unknown::NotConnected(Some(cause)) | Unknown::SharedMaster(cause), _) => cause.to_string(),
            (Unknown::Refused(refusal), _) => refusal.to_string(),
            (Unknown::Timeout, Some(after)) => format!("no reply for {after:.1?}"),
            _ => unknown.kind().to_owned(),
        };
        Some(format!("{cause}: {}", self.remedy(all)?))
    }

    /// The reply in words, for example `granted, after 1.2ms`.
    pub fn in_words(&self) -> String {
        let vote = self.verb();
        match (self.ready_in, self.after) {
            (Some(left), _) => format!("cannot {vote} yet ({left:.1?} left, {})", self.why_it_waits()),
            (None, Some(after)) if self.waits() => {
                format!("cannot {vote} yet ({}), after {after:.1?}", self.why_it_waits())
            }
            (None, Some(after)) if !matches!(self.unknown(), Some(Unknown::NotConnected(_))) => {
                format!("{}, after {after:.1?}", self.reply_in_words())
            }
            _ => self.reply_in_words(),
        }
    }

    fn reply_in_words(&self) -> String {
        self.unknown().map_or_else(|| self.said.kind().replace("vote", self.verb()), Unknown::to_string)
    }

    /// What a message says that this node can do. The user of one server need not know about votes.
    pub(crate) fn verb(&self) -> &'static str {
        if self.is_only_node { "grant locks" } else { "vote" }
    }
}

impl fmt::Debug for NodeReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}: {}\"", self.name, self.in_words())
    }
}

/// The reply of a node, if there is one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum NodeReply {
    Answer(NodeAnswer),
    NothingYet,
    NotAsked,
}

impl NodeReply {
    /// Returns the kind of the reply, without details.
    fn kind(&self) -> &'static str {
        let answer = match self {
            NodeReply::Answer(answer) => answer,
            NodeReply::NothingYet => return "no reply yet",
            NodeReply::NotAsked => return "not asked",
        };
        let Some(reply) = answer.eligible() else { return "cannot vote yet" };
        match reply {
            Answer::Granted | Answer::GrantedWithToken | Answer::TokenRaised => "granted",
            Answer::GrantedWithoutToken(_) => "granted without a fencing token",
            Answer::Denied | Answer::DeniedWithToken(_) => "held by another client",
            Answer::CanVote(_) => "can vote",
            Answer::CannotVote(_) => "cannot vote yet",
            Answer::Present => "extended",
            Answer::Restored => "had lost the key",
            Answer::Missing => "without the key",
            Answer::Foreign => "taken by another client",
            Answer::Deleted { .. } => "released",
            Answer::Kept { .. } => "kept for the next caller",
            Answer::Proclaimed => "stored",
            Answer::Seen(Some(_)) | Answer::OnWaitList(Some(_)) | Answer::Followed(..) => "locked",
            Answer::Seen(None) | Answer::OnWaitList(None) | Answer::Removed(None) => "free",
            Answer::Queued(report) => report.key.as_ref().map_or("free", |_| "locked"),
            Answer::MayBeEvicted { .. } => "may have evicted the record",
            Answer::LeftWaitList => "removed from the wait list",
            Answer::Removed(Some(_)) => "deleted",
            Answer::Unknown(unknown) => unknown.kind(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant::from_nanos(7);

    /// Creates a report about the nodes `a:1`, `b:1` and so on. The last one has not answered.
    fn report(answers: &[NodeAnswer]) -> Report {
        let name = |node: usize| -> Arc<str> { format!("{}:1", char::from(b'a' + node as u8)).into() };
        let after = Duration::from_millis(2);
        let mut nodes: Vec<_> = answers
            .iter()
            .enumerate()
            .map(|(node, answer)| NodeReport::new(&name(node), START, answer, after))
            .collect();
        nodes.push(NodeReport::unheard(&name(answers.len()), NodeReply::NothingYet));
        Report::new(Quorum::of(nodes.len()), nodes.into())
    }

    fn unknown(unknown: Unknown) -> NodeAnswer {
        Answer::Unknown(unknown).into()
    }

    #[test]
    fn report_has_one_line_or_one_per_node() {
        let report = report(&[
            Answer::Granted.into(),
            unknown(Unknown::Refused(Refusal::Loading)),
            NodeAnswer::from(Answer::Granted).counting_from(START, START + Duration::from_millis(502)),
        ]);
        assert_eq!(
            report.to_string(),
            "4 nodes: 1 granted, 1 refused, 1 cannot vote yet, 1 no reply yet (majority 3); \
             b:1: LOADING: reads its data from disk: wait until the server has read its data; \
             c:1: may have lost locks"
        );
        let detail = "a:1  granted, after 2.0ms\n\
                      b:1  refused (LOADING: reads its data from disk), after 2.0ms: wait until the server has read its data\n\
                      c:1  cannot vote yet (500.0ms left, may have lost locks)\n\
                      d:1  no reply yet";
        assert_eq!(format!("{report:#}"), detail);
        assert_eq!((report.granted(), report.denied(), report.unknown()), (1, 0, 2));
    }

    #[test]
    fn node_that_refuses_or_waits_has_answered() {
        let refused = || unknown(Unknown::Refused(Refusal::NoPermission(None)));
        let waits =
            || NodeAnswer::from(Answer::Seen(None)).counting_from(START, START + Duration::from_secs(1));
        for (answers, why) in [
            ([refused(), refused()], "too many nodes refused the command"),
            ([Answer::Seen(None).into(), waits()], "too few nodes can vote yet"),
            ([refused(), unknown(Unknown::Timeout)], "no majority of the nodes answered"),
        ] {
            assert_eq!(report(&answers).why_no_quorum(), why);
        }
    }

    #[test]
    fn report_names_a_cause_once_for_all_its_nodes() {
        let down = || unknown(Unknown::NotConnected(Some("Connection refused".into())));
        let key = Key::of_lock("redlock", "Büro 7".as_bytes());
        let report = report(&[down(), down(), down(), unknown(Unknown::Timeout)]).about(&key);
        assert_eq!(
            report.to_string(),
            "\"redlock:Büro 7\" on 5 nodes: 3 not connected, 1 timed out, 1 no reply yet (majority 3); \
             a:1, b:1, c:1: Connection refused: check the server, its address and the login; \
             d:1: no reply for 2.0ms: check the load of the server and the network, and raise node_timeout if you have set it"
        );
        assert!(
            format!("{report:#}").contains("\na:1  not connected: Connection refused: check"),
            "{report:#}"
        );
    }
}
