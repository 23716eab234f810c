//! Metrics and spans. docs/monitoring.md lists all of them.

use std::collections::BTreeMap;
use std::fmt::{Debug, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use harness::UnlessHeld;
use harness::{Cluster, memory_nodes};
use metrics_util::MetricKind;
use metrics_util::debugging::{DebugValue, DebuggingRecorder};
use tokio::time::{Instant, sleep, timeout};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use crate::common::run_in_own_process;
use crate::repository::tidy::{read, root};

/// Returns the value of each counter and gauge, and the values of each histogram.
fn recorded(recorder: &DebuggingRecorder) -> BTreeMap<String, Vec<f64>> {
    let metrics = recorder.snapshotter().snapshot().into_vec().into_iter();
    let of_metric = metrics.map(|(metric, _, _, value)| {
        let labels = metric.key().labels().map(|label| format!(" {}", label.value()));
        let value = match value {
            DebugValue::Counter(count) => vec![f64::from(u32::try_from(count).expect("a small number"))],
            DebugValue::Gauge(value) => vec![value.into_inner()],
            DebugValue::Histogram(values) => values.into_iter().map(|value| value.into_inner()).collect(),
        };
        (format!("{}{}", metric.key().name(), labels.collect::<String>()), value)
    });
    of_metric.collect()
}

#[tokio::test(start_paused = true)]
async fn missed_periods_are_counted_from_zero() {
    const PERIOD: Duration = Duration::from_secs(60);
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    for (group, result) in [("works", Ok(())), ("fails", Err(()))] {
        let job = memory_nodes(1).redlock().once("a").every(PERIOD).group(group);
        timeout(PERIOD * 4, job.run_on_schedule(async |_, _| result)).await.expect_err("it does not end");
    }
    let recorded = recorded(&recorder);
    let missed = |group| recorded[&format!("redlock_missed_periods_total {group}")][0];
    assert_eq!(["works", "fails"].map(missed), [0.0, 3.0]);
}

#[tokio::test(start_paused = true)]
async fn calls_are_counted_by_group_and_outcome() {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let nodes = memory_nodes(3);
    let (redlock, other) = (nodes.redlock(), nodes.redlock());
    let wait = Duration::from_secs(2);

    let invoices = |id: u32| redlock.mutex(format!("invoices/{id}")).group("invoices").acquire_timeout(wait);
    let _guard = other.mutex("invoices/1").acquire().await.expect("free");
    assert!(invoices(1).acquire().await.is_err());
    assert!(invoices(1).try_acquire().await.is_err_and(|error| error.is_held()));
    assert!(timeout(wait / 2, invoices(1).acquire()).await.is_err());
    drop(invoices(2).acquire().await.expect("free"));
    nodes.stop(0);
    nodes.stop(1);
    assert!(invoices(3).try_acquire().await.unless_held().is_err());

    let recorded = recorded(&recorder);
    for (metric, value) in [
        ("acquire_total mutex acquired", 1.0),
        ("acquire_total invoices acquired", 1.0),
        ("acquire_total invoices held", 2.0),
        ("acquire_total invoices cancelled", 1.0),
        ("acquire_total invoices no_quorum", 1.0),
        ("waiters invoices", 0.0),
    ] {
        assert_eq!(recorded[&format!("redlock_{metric}")], [value], "{metric}: {recorded:#?}");
    }
    let waits = &recorded["redlock_wait_seconds invoices"];
    let long: Vec<f64> = waits.iter().copied().filter(|seconds| *seconds > 0.5).collect();
    assert_eq!((waits.len(), &*long), (5, &[2.0, 1.0][..]), "{waits:?}");
}

/// Prometheus sees no increase in a series that begins above 0, so the alerts would miss the first outage.
#[tokio::test(start_paused = true)]
async fn counters_of_a_group_start_at_zero_with_its_first_call() {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let redlock = memory_nodes(3).redlock();
    for group in ["invoices", "reports"] {
        drop(redlock.mutex("a").group(group).acquire().await.expect("free"));
    }

    let (recorded, errors) = (recorded(&recorder), read("src/error.rs"));
    let outcomes = errors.lines().filter_map(|line| Some(line.strip_suffix("\",")?.split_once("=> \"")?.1));
    let outcomes: Vec<_> = outcomes.filter(|name| *name != "settings").chain(["cancelled"]).collect();
    assert!(outcomes.contains(&"no_quorum"), "{outcomes:?}");
    for group in ["invoices", "reports"] {
        for outcome in &outcomes {
            let count = recorded.get(&format!("redlock_acquire_total {group} {outcome}"));
            assert_eq!(count, Some(&vec![0.0]), "{group} {outcome}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn held_time_ends_with_the_release_or_the_loss() {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    let second = Duration::from_secs(1);

    let released = redlock.mutex("a").acquire().await.expect("free");
    sleep(second).await;
    released.release().await.expect("held");
    let lost = redlock.mutex("a").group("deleted").acquire().await.expect("free");
    let acquired = Instant::now();
    nodes.lose("a");
    lost.lost().await;
    let lost_after = acquired.elapsed().as_secs_f64();
    sleep(second).await;
    drop(lost);
    let deleted = redlock.mutex("a").group("deleted late").acquire().await.expect("free");
    nodes.lose("a");
    assert!(deleted.release().await.is_err());
    let limited = redlock.mutex("a").group("limited").hold_at_most(second).acquire().await.expect("free");
    limited.lost().await;
    drop(limited);
    let expired = redlock.mutex("a").group("expired").acquire().await.expect("free");
    (0..3).for_each(|node| nodes.stop(node));
    expired.lost().await;
    drop(expired);

    let recorded = recorded(&recorder);
    let losses = |group: &str| {
        ["expired", "keys_gone", "hold_at_most"]
            .map(|reason| recorded[&format!("redlock_lost_total {group} {reason}")][0])
    };
    assert_eq!(losses("mutex"), [0.0, 0.0, 0.0], "Prometheus needs the zeros to see an increase");
    assert_eq!(losses("deleted"), [0.0, 1.0, 0.0]);
    assert_eq!(losses("deleted late"), [0.0, 1.0, 0.0]);
    assert_eq!(losses("limited"), [0.0, 0.0, 1.0]);
    assert_eq!(losses("expired"), [1.0, 0.0, 0.0]);
    assert_eq!(recorded["redlock_held_seconds mutex"], [1.0]);
    assert_eq!(recorded["redlock_held_seconds deleted"], [lost_after], "not until the drop of the guard");
}

/// The history of all spans. A span is closed when it is dropped.
#[derive(Clone, Default)]
struct Spans(Arc<Mutex<Vec<String>>>);

impl Spans {
    fn add(&self, line: String) {
        self.0.lock().expect("no panic").push(line);
    }
}

/// The fields of a span, as text.
struct Fields(String);

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        write!(self.0, " {}={value:?}", field.name()).expect("a string");
    }
}

impl Subscriber for Spans {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "redlock_quorum" && metadata.is_span()
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut fields = Fields(span.metadata().name().to_owned());
        span.record(&mut fields);
        self.add(fields.0);
        Id::from_u64(if span.metadata().name() == "redlock.acquire" { 1 } else { 2 })
    }

    fn record(&self, id: &Id, values: &Record<'_>) {
        let mut fields = Fields(format!("{}:", id.into_u64()));
        values.record(&mut fields);
        self.add(fields.0);
    }

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, _: &Event<'_>) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}

    fn try_close(&self, id: Id) -> bool {
        self.add(format!("{}: closed", id.into_u64()));
        true
    }
}

#[test]
fn spans_cover_the_call_and_the_time_of_the_lock() {
    run_in_own_process(module_path!(), "helper_records_spans");
}

#[tokio::test(start_paused = true)]
#[ignore = "a child process of the previous test"]
async fn helper_records_spans() {
    let spans = Spans::default();
    let _subscriber = tracing::subscriber::set_default(spans.clone());
    let nodes = memory_nodes(3);
    let mutex = nodes.redlock().mutex("invoices/42").group("invoices");
    let guard = mutex.acquire().await.expect("free");
    let acquired = [
        r#"redlock.acquire key="redlock:invoices/42" group="invoices""#,
        r#"redlock.hold key="redlock:invoices/42" group="invoices""#,
        r#"1: outcome="acquired""#,
        "1: closed",
    ];
    let take = || std::mem::take(&mut *spans.0.lock().expect("no panic"));
    assert_eq!(take(), acquired);
    drop(guard);
    assert_eq!(take(), ["2: closed"]);

    let guard = mutex.acquire().await.expect("free");
    assert_eq!(take(), acquired);
    nodes.lose("invoices/42");
    guard.lost().await;
    assert_eq!(take(), [r#"2: loss="keys_gone""#, "2: closed"]);
    drop(guard);
    assert_eq!(take(), [""; 0]);

    // Neither a name nor a group can end its field or its line.
    let _guard = nodes.redlock().mutex(r#"a" user="b"#).group("c\nd").acquire().await.expect("free");
    assert_eq!(take()[0], r#"redlock.acquire key="redlock:a\" user=\"b" group="c\nd""#);
}

#[tokio::test]
async fn monitoring_page_is_up_to_date() {
    check_generated("docs/monitoring.md", "metrics", &table_of_metrics().await);
    // The page must explain all values of the labels `outcome` and `reason`.
    let page = read("docs/monitoring.md");
    for file in ["src/error.rs", "src/monitoring.rs"] {
        let text = read(file);
        let names = text.lines().filter_map(|line| line.strip_suffix("\",")?.split_once("=> \""));
        // Calls with invalid settings are not counted.
        for (_, name) in names.filter(|(_, name)| *name != "settings") {
            assert!(page.contains(&format!("`{name}`")), "docs/monitoring.md does not explain {name}");
        }
    }
}

async fn table_of_metrics() -> String {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let cluster = Cluster::start(1).await;
    // The recorder belongs to this thread.
    let redlock = cluster.builder().own_thread(false).connect().await.expect("reachable");
    drop(redlock.mutex("a").acquire().await.expect("free"));
    let schedule = redlock.once("a").every(Duration::from_secs(60)).run_on_schedule(async |_, _| ());
    timeout(Duration::ZERO, schedule).await.expect_err("it does not end");

    let mut rows = BTreeMap::new();
    for (metric, unit, description, _) in recorder.snapshotter().snapshot().into_vec() {
        let name = metric.key().name().to_owned();
        let kind = match metric.kind() {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
        };
        let labels: Vec<String> = metric.key().labels().map(|label| format!("`{}`", label.key())).collect();
        let unit = unit.map_or("", |unit| unit.as_str());
        let description = description.unwrap_or_else(|| panic!("{name} has no description"));
        let row = format!("| `{name}` | {kind} | {} | {unit} | {description} |\n", labels.join(", "));
        rows.insert(name, row);
    }
    let rows: String = rows.into_values().collect();
    format!("| metric | type | labels | unit | meaning |\n|---|---|---|---|---|\n{rows}\n")
}

/// Compares a generated part of a page with its new text. With `UPDATE_DOCS=1`, rewrites this part of the page.
fn check_generated(path: &str, name: &str, text: &str) {
    const END: &str = "<!-- End of the generated part. -->";
    let begin = format!("<!-- Generated: {name}. To update this part, see CONTRIBUTING.md. -->\n\n");
    let page = read(path);
    let (before, rest) = page.split_once(&begin).expect("a comment before the generated part");
    let (_, after) = rest.split_once(END).expect("a comment after the generated part");
    let updated = [before, &begin, text, END, after].concat();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(root().join(path), updated).expect("a writable page");
    } else {
        assert!(page == updated, "{path} is outdated: run this test with UPDATE_DOCS=1");
    }
}
