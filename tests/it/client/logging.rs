//! A log subscriber is user code. It may call the client that writes the message.

use std::sync::{Arc, Mutex};

use harness::memory_nodes;
use redlock_quorum::Guard;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use crate::common::run_in_own_process;

/// Asks the guard for its report at each message, and at each change of a span.
struct AsksTheGuard {
    guard: Arc<Mutex<Option<Guard>>>,
    messages: std::sync::mpsc::Sender<String>,
}

impl AsksTheGuard {
    fn ask(&self) {
        if let Some(guard) = &*self.guard.lock().expect("no panic") {
            guard.last_report();
        }
    }
}

impl Subscriber for AsksTheGuard {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("redlock_quorum")
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {
        self.ask();
    }

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        self.ask();
        event.record(&mut Message(&self.messages));
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}

    fn try_close(&self, _: Id) -> bool {
        self.ask();
        self.messages.send("span closed".to_owned()).expect("the test reads them");
        true
    }
}

struct Message<'a>(&'a std::sync::mpsc::Sender<String>);

impl Visit for Message<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        if field.name() == "message" {
            self.0.send(format!("{value:?}")).expect("the test reads them");
        }
    }
}

#[test]
fn log_subscriber_can_use_the_lock_that_is_logged() {
    run_in_own_process(module_path!(), "helper_logs_a_lost_lock");
}

#[tokio::test(start_paused = true)]
#[ignore = "a child process of the previous test"]
async fn helper_logs_a_lost_lock() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    let (messages, written) = std::sync::mpsc::channel();
    let asked = Arc::default();
    let _subscriber = tracing::subscriber::set_default(AsksTheGuard { guard: Arc::clone(&asked), messages });
    let guard = redlock.mutex("job").acquire().await.expect("free");
    let lost = guard.handle();
    *asked.lock().expect("no panic") = Some(guard);
    written.try_iter().for_each(drop);
    redlock.mutex("job").force_release().await.expect("a majority");
    lost.lost().await;
    let written: Vec<String> = written.try_iter().collect();
    for expected in ["lock lost", "span closed"] {
        assert!(written.iter().any(|message| message.starts_with(expected)), "{expected}: {written:?}");
    }
}
