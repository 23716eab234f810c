//! Tests one claim with stories: text files that list events, and the reactions of the protocol.
//!
//! Each file in `tests/simulator/tests/stories/` is played against the protocol, and the reactions must match its `->` lines.
//! `UPDATE_STORIES=1` rewrites these lines. Check the diff afterwards.
//!
//! A story begins with its settings (`nodes 3, ttl 10s, ...`). Each further line is a time and an event. If the event is an
//! answer of a node, it belongs to the oldest unanswered command that it fits.
//! `status` is no event: it shows the validity and the next timer. New settings begin a new claim.

use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use simulator::protocol::claim::Claim;
use simulator::protocol::claim::attempt::LockKind;
use simulator::protocol::claim::retry::{AcquireDeadline, RestartWaits};
use simulator::protocol::event::{Action, Event, FailureReason, Notice, RandomNumbers, Ticket};
use simulator::protocol::fencing::marker::{SharedConfig, VoteCheck};
use simulator::protocol::fencing::token::{FencingToken, Proposer};
use simulator::protocol::reservation::{TicketClock, reservation_for};
use simulator::protocol::round::RoundId;
use simulator::protocol::settings::{LockOptions, Renewal, WaitBy};
use simulator::protocol::time::{Instant, Ttl};
use simulator::protocol::wire::{
    Answer, Command, Key, KeyState, LeaseId, NodeAnswer, NodeIndex, NotifyNext, Place, QueueReport, Refusal,
    Signature, Unknown, Value, Waiter,
};

#[test]
fn stories_match_their_recorded_output() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stories");
    let mut played = 0;
    for entry in std::fs::read_dir(&folder).expect("the folder of stories") {
        let path = entry.expect("a story").path();
        println!("{}", path.display());
        let text = std::fs::read_to_string(&path).expect("a readable story");
        let told = play(&text);
        played += 1;
        if std::env::var_os("UPDATE_STORIES").is_some() {
            std::fs::write(&path, &told).expect("a writable story");
            continue;
        }
        assert!(told == text, "{} goes differently:\n\n{told}", path.display());
    }
    assert!(played > 0, "no story in {}", folder.display());
}

/// Plays a story, and returns it with the actual reactions.
fn play(text: &str) -> String {
    let mut told = String::new();
    let mut stage: Option<Stage> = None;
    for line in text.lines().filter(|line| !line.trim_start().starts_with("->")) {
        told.push_str(line);
        told.push('\n');
        if line.starts_with("nodes ") {
            stage = Some(Stage::set(line));
        } else if !line.is_empty() && !line.starts_with('#') {
            let (time, words) = line.split_once(char::is_whitespace).expect("a time and what happens");
            let stage = stage.as_mut().expect("the settings must come first");
            stage.now = Instant::from_nanos(0) + length(time);
            for told_line in stage.perform(words.trim()) {
                writeln!(told, "          -> {told_line}").expect("a string");
            }
        }
    }
    told
}

struct Stage {
    claim: Claim,
    restart_waits: RestartWaits,
    ticket_clock: Option<TicketClock>,
    now: Instant,
    nodes: usize,
    /// The commands that each node has not answered.
    asked: Vec<(NodeIndex, RoundId, Command)>,
    attempts: u128,
    jitter: u64,
    tickets: u64,
}

impl Stage {
    /// Reads a line such as `nodes 3, ttl 10s, wait 30s, node_timeout 200ms, hold_at_most 1s, renewal never, jitter 50%`. With
    /// `try`, the claim does not wait. With `queue`, it asks for a reservation.
    fn set(line: &str) -> Stage {
        let (mut options, mut deadline, mut nodes, mut jitter) =
            (LockOptions::default(), AcquireDeadline::Once, 0, u64::MAX / 2);
        let (mut others_first, mut is_fenced, mut queues) = (false, false, false);
        for term in line.split(", ") {
            match term.split_once(' ').filter(|_| term != "others first").unwrap_or((term, "")) {
                ("nodes", count) => nodes = count.parse().expect("a number of nodes"),
                ("ttl", ttl) => (options.ttl, options.max_ttl) = (length(ttl), length(ttl)),
                ("max_ttl", ttl) => options.max_ttl = length(ttl),
                ("wait", wait) => match wait.strip_suffix(" without restarts") {
                    Some(wait) => {
                        // As long as the wait for a restarted node.
                        let extension_left =
                            options.ttl + options.drift.allowance(Ttl::from_duration(options.ttl));
                        let end = Instant::from_nanos(0) + length(wait);
                        deadline =
                            AcquireDeadline::DefaultTimeout { end, extension_left, counted: Duration::ZERO };
                    }
                    None => deadline = AcquireDeadline::Until(Instant::from_nanos(0) + length(wait)),
                },
                ("try", _) => deadline = AcquireDeadline::Once,
                ("node_timeout", timeout) => options.node_timeout = Some(length(timeout)),
                ("hold_at_most", bound) => options.hold_at_most = length(bound),
                ("hold_at_least", bound) => options.hold_at_least = length(bound),
                ("polls", pause) => options.wait_by = WaitBy::Polling(length(pause)),
                ("others first", _) => others_first = true,
                ("fenced", _) => is_fenced = true,
                ("queue", _) => queues = true,
                ("renewal", "never") => options.renewal = Renewal::Never,
                ("renewal", pause) => options.renewal = Renewal::Every(length(pause)),
                ("jitter", "0%") => jitter = 0,
                other => panic!("unknown setting: {other:?}"),
            }
        }
        let names = (1..=nodes).map(|node| format!("n{node}").into()).collect();
        let config = Arc::new(options.check(&names).expect("valid settings"));
        let shared_config = SharedConfig::of(&config.nodes, config.quorum, config.max_ttl);
        let mut claim = Claim::new(Key::of_lock("", b"k"), Signature::new("w", None), config, deadline);
        if queues {
            claim = claim.queueing(None, Duration::ZERO);
        }
        if others_first {
            claim = claim.yielding_first(Duration::ZERO);
        }
        if is_fenced {
            // The wall clock of the client shows the time of the story, so a proposed fencing token is this time in microseconds.
            claim = claim.of_kind(LockKind::Fenced(shared_config, Box::new(Proposer::new(0))));
        }
        let now = Instant::from_nanos(0);
        Stage {
            claim,
            restart_waits: RestartWaits::default(),
            ticket_clock: None,
            now,
            nodes,
            asked: Vec::new(),
            attempts: 0,
            jitter,
            tickets: 0,
        }
    }

    fn perform(&mut self, words: &str) -> Vec<String> {
        let events = match words.split(' ').collect::<Vec<_>>()[..] {
            ["status"] => return vec![self.status()],
            ["begin" | "tick"] => vec![Event::Tick],
            ["changed"] => vec![Event::KeyChanged],
            ["release"] => vec![Event::Release],
            ["hand-off"] => vec![Event::HandOff],
            ["pass"] => vec![Event::Pass],
            ["abandon"] => vec![Event::Abandon],
            ["revoke"] => vec![Event::Revoke],
            ["extend", ttl] => {
                self.tickets += 1;
                vec![Event::Extend { ticket: Ticket(self.tickets), ttl: Ttl::from_duration(length(ttl)) }]
            }
            ["reconnected"] => vec![Event::InspectAgain],
            ["restarted"] => vec![Event::RestoreKeys],
            [ref nodes @ .., "notify" | "notifies"] => {
                nodes.iter().map(|node| Event::Notified { node: number_of(node) }).collect()
            }
            [ref nodes @ .., _] if nodes.iter().all(|node| node.starts_with('n')) && !nodes.is_empty() => {
                let answer = words.rsplit(' ').next().expect("an answer");
                nodes.iter().map(|node| self.answer(node, answer)).collect()
            }
            _ => panic!("unknown event: {words:?}"),
        };
        let mut actions = Vec::new();
        for event in events {
            self.read_ticket_clock(&event);
            let mut draw = || {
                self.attempts += 1;
                RandomNumbers { lease_id: LeaseId(self.attempts), jitter: self.jitter }
            };
            self.claim.handle(self.now, event, &mut draw, &mut actions);
            self.claim.count_restart_waits(&mut self.restart_waits, self.now);
        }
        self.tell(actions)
    }

    fn read_ticket_clock(&mut self, event: &Event) {
        if let Event::Answer { node, answer, .. } = event
            && let Answer::Queued(report) = &answer.reply
        {
            let reading = TicketClock { node: *node, time: report.time, received_at: self.now };
            let clock = reading.or_better(self.ticket_clock);
            self.ticket_clock = Some(clock);
            self.claim.use_clock(clock, self.now);
        }
    }

    fn status(&self) -> String {
        let start = Instant::from_nanos(0);
        let timer = format!("next tick at {:?}", self.claim.wake_at().since(start));
        match self.claim.valid_until() {
            Some(until) => format!("valid until {:?}, {timer}", until.since(start)),
            None => timer,
        }
    }

    fn answer(&mut self, node: &str, answer: &str) -> Event {
        let node = number_of(node);
        // `granted@10s` is the answer of a node that cannot vote before 10 s.
        let (answer, votes_from) = match answer.split_once('@') {
            Some((answer, "never")) => (answer, Some(Instant::NEVER)),
            Some((answer, time)) => (answer, Some(Instant::from_nanos(0) + length(time))),
            None => (answer, None),
        };
        let fits = |command: &Command| match command {
            Command::Acquire { .. } => matches!(answer, "granted" | "denied"),
            Command::Extend { .. } => matches!(answer, "present" | "healed" | "missing" | "foreign"),
            Command::Release { .. } => {
                matches!(answer, "deleted" | "deleted,others-wait" | "missing" | "foreign")
            }
            Command::Confirm { .. } => matches!(answer, "kept" | "kept,others-wait" | "missing" | "foreign"),
            Command::JoinWaitList { .. } if answer == "listed" || answer.starts_with("listed,sees:") => true,
            Command::Enqueue { .. } if answer.starts_with("queued:") => true,
            Command::Inspect { .. } | Command::JoinWaitList { .. } | Command::Enqueue { .. } => {
                answer == "free" || answer.starts_with("sees:")
            }
            Command::LeaveWaitList { .. } => answer == "delisted",
            Command::Propose { .. } => {
                answer == "accepted" || answer.starts_with("voted:") || answer.starts_with("busy:")
            }
            Command::Raise { .. } => {
                matches!(answer, "raised" | "missing" | "foreign") || answer.starts_with("voted:")
            }
            Command::CheckMarker { .. } | Command::AllowVoting { .. } => {
                unreachable!("not a claim's command")
            }
            Command::Exists { .. }
            | Command::Remove { .. }
            | Command::Proclaim { .. }
            | Command::Follow { .. } => {
                unreachable!("not a claim's command")
            }
        };
        let unknown = answer.starts_with("lost")
            || matches!(answer, "down" | "no-permission" | "no-memory" | "wrong-type");
        let asked = self.asked.iter().position(|(at, _, command)| *at == node && (unknown || fits(command)));
        let place = asked.unwrap_or_else(|| panic!("n{} has no command that fits this answer", node + 1));
        let (_, round, _) = self.asked.remove(place);
        let answer = match answer {
            "granted" => Answer::Granted,
            "denied" => Answer::Denied,
            "present" => Answer::Present,
            "healed" => Answer::Restored,
            "missing" => Answer::Missing,
            "foreign" => Answer::Foreign,
            "deleted" => Answer::Deleted { others_wait: false },
            "deleted,others-wait" => Answer::Deleted { others_wait: true },
            "kept" => Answer::Kept { others_wait: false },
            "kept,others-wait" => Answer::Kept { others_wait: true },
            "delisted" => Answer::LeftWaitList,
            "listed" => Answer::OnWaitList(None),
            "free" => Answer::Seen(None),
            "accepted" => Answer::GrantedWithToken,
            "raised" => Answer::TokenRaised,
            voted if voted.starts_with("voted:") => Answer::GrantedWithoutToken(fence(voted)),
            busy if busy.starts_with("busy:") => Answer::DeniedWithToken(fence(busy)),
            "down" => Answer::Unknown(Unknown::NotConnected(None)),
            "lost" => Answer::Unknown(Unknown::ConnectionLost),
            "no-permission" => Answer::Unknown(Unknown::Refused(Refusal::NoPermission(None))),
            "no-memory" => Answer::Unknown(Unknown::Refused(Refusal::OutOfMemory)),
            "wrong-type" => Answer::Unknown(Unknown::Refused(Refusal::WrongType)),
            queued if queued.starts_with("queued:") => Answer::Queued(Box::new(queue_report(queued))),
            sees => {
                let (is_listed, sees) = match sees.strip_prefix("listed,") {
                    Some(sees) => (true, sees),
                    None => (false, sees),
                };
                let seen = Some(key_state(sees));
                if is_listed { Answer::OnWaitList(seen) } else { Answer::Seen(seen) }
            }
        };
        let answer = match votes_from {
            Some(votes_from) => NodeAnswer::from(answer).counting_from(self.now, votes_from),
            None => answer.into(),
        };
        Event::Answer { round, node, answer }
    }

    fn tell(&mut self, actions: Vec<Action>) -> Vec<String> {
        let mut told: Vec<(Vec<usize>, String)> = Vec::new();
        for action in actions {
            match action {
                Action::Tell(notice) => told.push((Vec::new(), self.notice(notice))),
                Action::Send { node, round, command } => {
                    let words = in_words(&command);
                    self.asked.push((node, round, command));
                    match told.last_mut().filter(|(_, last)| *last == words) {
                        Some((nodes, _)) => nodes.push(node),
                        None => told.push((vec![node], words)),
                    }
                }
            }
        }
        let line = |(nodes, words): (Vec<usize>, String)| match &nodes[..] {
            [] => words,
            nodes if nodes.len() == self.nodes => format!("all: {words}"),
            nodes => {
                let names: Vec<_> = nodes.iter().map(|node| format!("n{}", node + 1)).collect();
                format!("{}: {words}", names.join(" "))
            }
        };
        told.into_iter().map(line).collect()
    }

    fn notice(&self, notice: Notice) -> String {
        let until = self
            .claim
            .valid_until()
            .map_or("no more".to_owned(), |until| format!("until {:?}", until.since(Instant::from_nanos(0))));
        match notice {
            Notice::Won => match self.claim.fencing_token() {
                Some(fence) => format!("ACQUIRED with token {fence}, valid {until}"),
                None => format!("ACQUIRED, valid {until}"),
            },
            Notice::Extended(_, Ok(())) => format!("EXTENDED, valid {until}"),
            Notice::Extended(_, Err(failure)) => {
                format!(
                    "NOT EXTENDED: {}, valid {until}",
                    format!("{failure:?}").split('(').next().expect("a word")
                )
            }
            Notice::Lost(loss) => format!("LOST: {loss:?}, valid {until}"),
            Notice::Released { outcome, report, others_wait } => {
                let others = if others_wait { "; others wait" } else { "" };
                format!("RELEASED: {outcome:?}; {report}{others}")
            }
            Notice::HeldLong => "WARNING: held long".to_owned(),
            Notice::Failed(failure) => {
                let why = match failure.reason {
                    FailureReason::Held { by: Some(by) } => format!("held by {by:?}"),
                    FailureReason::Held { by: None } => "held or split".to_owned(),
                    FailureReason::NoQuorum => "no quorum".to_owned(),
                    FailureReason::Refused => "refused".to_owned(),
                    FailureReason::NotReady { at } => {
                        format!("not ready until {:?}", at.since(Instant::from_nanos(0)))
                    }
                    FailureReason::TooLate => "too late".to_owned(),
                };
                format!("FAILED: {why}; {}", failure.report)
            }
        }
    }
}

/// Reads `sees:#7/8s`. `#7` is the value of an attempt by any client. `mine` is a reservation for this client, and `reserved` is one
/// for another waiter. Other words are values of other programs.
fn key_state(sees: &str) -> KeyState {
    let (value, expiry) = sees["sees:".len()..].split_once('/').expect("sees:value/expiry");
    let value = match value.strip_prefix('#').map(|id| id.parse().expect("a number")) {
        Some(id) => Value::new(LeaseId(id), &Signature::new("other", None)),
        None if matches!(value, "mine" | "reserved") => reservation_for(&Waiter(value.into())),
        None => Value::from_wire(value.as_bytes()),
    };
    KeyState { value, expires_in: Some(length(expiry)) }
}

/// Reads `queued:50s,unnotified,sees:#7/8s`: the time of the node, that it cannot notify this client, and its key. The last two
/// are optional.
fn queue_report(answer: &str) -> QueueReport {
    let mut terms = answer["queued:".len()..].split(',');
    let time = length(terms.next().expect("a time")).as_micros().try_into().expect("a short time");
    let key = terms.find(|term| term.starts_with("sees:")).map(key_state);
    QueueReport {
        key,
        is_reserved: answer.contains("sees:mine/"),
        notifies: !answer.contains(",unnotified"),
        time,
    }
}

/// The token in `voted:500` or `busy:500`.
fn fence(answer: &str) -> FencingToken {
    let (_, number) = answer.split_once(':').expect("a counter");
    FencingToken::new(number.parse().expect("a number"))
}

/// The index of a node: `n2` is the second one.
fn number_of(node: &str) -> NodeIndex {
    node[1..].parse::<usize>().expect("the number of a node") - 1
}

fn by_the_marker(vote_check: &VoteCheck) -> &'static str {
    if *vote_check == VoteCheck::ByClient { "" } else { ", by the marker" }
}

/// A command as text, with the number of the attempt that it belongs to: `SET #1 for 10s`.
fn in_words(command: &Command) -> String {
    let attempt = |value: &Value| {
        let digits = std::str::from_utf8(&value.as_bytes()[..32]).expect("hex digits");
        format!("#{}", u128::from_str_radix(digits, 16).expect("hex digits"))
    };
    let turn = if command.key().is_in_turn() { " in turn" } else { "" };
    match command {
        Command::Acquire { value, ttl, .. } => {
            format!("SET {} for {:?}{turn}", attempt(value), ttl.as_duration())
        }
        Command::Extend { value, ttl, restore_missing, vote_check, .. } => {
            format!(
                "EXTEND {} for {:?}{}{}",
                attempt(value),
                ttl.as_duration(),
                if *restore_missing { ", set if missing" } else { "" },
                by_the_marker(vote_check)
            )
        }
        Command::Propose { value, ttl, fence, .. } => {
            format!("SET {} for {:?}{turn}, propose {fence}", attempt(value), ttl.as_duration())
        }
        Command::Raise { value, fence, .. } => format!("RAISE to {fence} if {} exists", attempt(value)),
        Command::CheckMarker { .. } | Command::AllowVoting { .. } => unreachable!("not a claim's command"),
        Command::Release { value, linger, .. } if *linger > Ttl::ZERO => {
            format!("RELEASE {}, to linger for {:?}", attempt(value), linger.as_duration())
        }
        Command::Release { value, retry_for, notify, .. } => {
            let pending_releases =
                if retry_for.is_zero() { String::new() } else { format!(", repeat for up to {retry_for:?}") };
            let notify = match notify {
                NotifyNext::No => "",
                NotifyNext::ReportOnly => ", notify no client yet",
                NotifyNext::Yes => ", notify the next",
            };
            format!("RELEASE {}{pending_releases}{notify}", attempt(value))
        }
        Command::Confirm { value, .. } => format!("CONFIRM {}", attempt(value)),
        Command::JoinWaitList { waited, .. } if waited.is_zero() => "JOIN WAIT LIST".to_owned(),
        Command::JoinWaitList { waited, .. } => format!("JOIN WAIT LIST, waited {waited:?}"),
        Command::Enqueue { place: Place { ticket: Some(ticket), window, .. }, .. } => {
            format!("ENQUEUE, ticket {:?}, window {window:?}", Duration::from_micros(*ticket))
        }
        Command::Enqueue { place: Place { waited, window, .. }, .. } => {
            format!("ENQUEUE, waited {waited:?}, window {window:?}")
        }
        Command::LeaveWaitList { .. } => "LEAVE WAIT LIST".to_owned(),
        Command::Inspect { .. } => "INSPECT".to_owned(),
        Command::Exists { .. } => "EXISTS".to_owned(),
        Command::Remove { .. } => "REMOVE".to_owned(),
        Command::Proclaim { .. } => "PROCLAIM".to_owned(),
        Command::Follow { .. } => "FOLLOW".to_owned(),
    }
}

/// Reads a duration such as `12s`, `150ms` or `9898ms`.
fn length(text: &str) -> Duration {
    if let Some(millis) = text.strip_suffix("ms") {
        return Duration::from_millis(millis.parse().expect("milliseconds"));
    }
    let seconds = text.strip_suffix('s').unwrap_or_else(|| panic!("{text:?} has no unit"));
    Duration::from_secs(seconds.parse().expect("seconds"))
}
