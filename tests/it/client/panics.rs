//! A client survives the panics of a log subscriber and of a metrics recorder.

use harness::{Cluster, SHORT_TTL, promptly, renewed};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use crate::common::{acquired, in_the_end, released, run_in_own_process, secs};

/// Makes the caller, the task of a node and the task of the renewals report something, and then needs each.
async fn use_all_tasks() {
    let cluster = Cluster::start(1).await;
    let redlock = cluster.redlock().await;
    let limited = acquired(redlock.mutex("a").hold_at_most(secs(2))).await;
    promptly(limited.lost()).await;
    cluster.servers[0].kill_clients().await;
    let guard = in_the_end(redlock.mutex("a").ttl(SHORT_TTL)).await;
    renewed(&guard).await;
    released(guard).await.expect("held");
}

struct BrokenSubscriber;

impl Subscriber for BrokenSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "redlock_quorum"
    }

    /// One kind of span begins, so that it can panic later.
    fn new_span(&self, span: &Attributes<'_>) -> Id {
        assert_eq!(span.metadata().name(), "redlock.hold", "broken pipe");
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {
        panic!("broken pipe");
    }

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, _: &Event<'_>) {
        panic!("broken pipe");
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}

    fn try_close(&self, _: Id) -> bool {
        panic!("broken pipe");
    }
}

#[test]
fn lengthy_panic_of_the_log_subscriber_ends_no_task() {
    run_in_own_process(module_path!(), "helper_has_a_broken_subscriber");
}

#[tokio::test]
#[ignore = "a child process of the previous test"]
async fn helper_has_a_broken_subscriber() {
    let _subscriber = tracing::subscriber::set_default(BrokenSubscriber);
    use_all_tasks().await;
}

#[cfg(feature = "metrics")]
#[tokio::test]
async fn extra_lengthy_panic_of_the_metrics_recorder_ends_no_task() {
    use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};

    struct BrokenRecorder;

    impl Recorder for BrokenRecorder {
        fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {
            panic!("broken");
        }

        fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
            panic!("broken");
        }

        fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {
            panic!("broken");
        }

        fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
            panic!("broken");
        }

        fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {
            panic!("broken");
        }

        fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
            panic!("broken");
        }
    }

    let _recording = metrics::set_default_local_recorder(&BrokenRecorder);
    use_all_tasks().await;
}
