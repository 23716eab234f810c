//! Runs the example with real Redis servers, and causes several problems. Prometheus collects the metrics. The dashboard and the
//! alerts must show each problem.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use harness::blocking::Servers;
use harness::process::Directory;
use redlock_quorum::Redlock;
use serde_json::Value;
use tokio::time::{Instant, sleep};

/// The timeout of each step.
const PATIENCE: Duration = Duration::from_secs(25);

const PAUSE: Duration = Duration::from_millis(50);

/// Prometheus asks the example much more often than usual, so that the test takes only some seconds.
const SETTINGS: &str = "
global: {scrape_interval: 200ms, evaluation_interval: 200ms}
rule_files: ['ALERTS']
scrape_configs: [{job_name: example, static_configs: [{targets: ['EXAMPLE']}]}]
";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus"]
async fn extra_lengthy_dashboard_and_alerts_show_a_bad_day() {
    let mut servers = Servers::start_on_disk(3);
    let directory = Directory::new();
    let nodes = servers.nodes_with("?appendfsync_always=true");
    // Another service holds the locks of both customers for too long.
    let redlock = Redlock::connect(nodes.as_str()).await.expect("all servers run");
    let acquire = async |lock: &str| redlock.mutex(lock).acquire().await.expect("all nodes can vote");
    let guards = [acquire("invoices/0").await, acquire("invoices/1").await];

    let example = Program::start("/metrics", |address| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_redlock-example-metrics"));
        command.env("LISTEN_ON", address).env("REDLOCK_NODES", &nodes).env("REDLOCK_ACQUIRE_TIMEOUT", "2s");
        command
    });
    let folder = directory.path();
    let alerts = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/monitoring/alerts.yaml");
    let settings = SETTINGS.replace("ALERTS", alerts).replace("EXAMPLE", &example.address);
    fs::write(folder.join("prometheus.yaml"), settings).expect("a writable folder");
    let prometheus = Program::start("/-/ready", |address| {
        let mut command = Command::new("prometheus");
        command.args(["--config.file=prometheus.yaml", "--storage.tsdb.path=data", "--log.level=error"]);
        command.arg(format!("--web.listen-address={address}")).current_dir(folder);
        command
    });
    let dashboard = include_str!("../../../deploy/monitoring/dashboard.json");
    let dashboard: Value = serde_json::from_str(dashboard).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("a list");
    let panel = |title: &str, from: f64, to: f64| {
        let panel = panels.iter().find(|panel| panel["title"] == title).expect("a panel with this title");
        prometheus.lines(panel, (from, to))
    };

    let morning = now();
    prometheus.wait_for_alert("RedlockLongWaits").await;
    drop(guards);

    let noon = now();
    // This is repeated, because a deletion has no effect if no lock is held.
    let delete_keys = || {
        servers.delete_locks();
        prometheus.has_alert("RedlockLocksLost")
    };
    prometheus.wait_for("a lost lock", delete_keys).await;

    // On a busy machine, it takes a while until both groups have measured a call.
    let has_both = || {
        let waits = panel("How long do calls wait for a lock?", morning, now());
        ["invoices: 99 %", "reports: 99 %"].iter().all(|line| waits.contains_key(*line))
    };
    prometheus.wait_for("a call of each group", has_both).await;

    let evening = now();
    servers.kill(1);
    prometheus.wait_for_alert("RedlockNodeCannotVote").await;
    servers.kill(2);
    prometheus.wait_for_alert("RedlockNoMajority").await;
    let has_failed = || {
        let failed = panel("Which calls got no lock?", evening, now());
        failed.get("reports: no_quorum").is_some_and(|count| *count > 0.0)
    };
    prometheus.wait_for("a failed call", has_failed).await;
    prometheus.wait_for_alert("RedlockCallsFail").await;
    prometheus.wait_for_alert("RedlockPeriodsMissed").await;
    let midnight = now();

    for panel in panels {
        for target in panel["targets"].as_array().expect("a list") {
            let lines = prometheus.line(target, (morning, midnight));
            assert!(!lines.is_empty(), "no data: {target:#}");
        }
    }

    let waits = panel("How long do calls wait for a lock?", morning, evening);
    assert!(waits["invoices: 99 %"] > 1.0 && waits["reports: 99 %"] < waits["invoices: 99 %"], "{waits:?}");
    let lost = panel("Which locks were lost?", noon, midnight);
    assert!(lost.iter().any(|(line, count)| line.ends_with(": keys_gone") && *count > 0.0), "{lost:?}");
    let names = servers.nodes();
    let names: Vec<&str> = names.split(',').collect();
    let nodes = panel("Which nodes can vote?", midnight, midnight);
    assert_eq!(names.iter().map(|name| nodes[*name]).collect::<Vec<_>>(), [2.0, 0.0, 0.0], "{nodes:?}");

    let rules = prometheus.get("/api/v1/rules");
    for rule in rules["data"]["groups"][0]["rules"].as_array().expect("a list") {
        assert!(rule["health"] == "ok" && rule["state"] != "inactive", "{rule:#}");
    }
}

/// Seconds since 1970.
fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock after 1970").as_secs_f64()
}

/// A program with an HTTP server. It is killed when this value is dropped.
struct Program {
    process: Child,
    address: String,
}

impl Program {
    /// Waits until `path` is available. Tries another port if a different process has taken the first one.
    fn start(path: &str, command: impl Fn(&str) -> Command) -> Self {
        for _ in 0..10 {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
            let address = listener.local_addr().expect("an address").to_string();
            drop(listener);
            let process = command(&address).stdout(Stdio::null()).spawn().expect("the program runs");
            let mut program = Program { process, address };
            let started = Instant::now();
            while program.process.try_wait().expect("a child").is_none() {
                if program.try_get(path).is_some() {
                    return program;
                }
                assert!(started.elapsed() < PATIENCE, "no answer at {}{path}", program.address);
                std::thread::sleep(PAUSE);
            }
        }
        panic!("the program does not start")
    }

    /// Returns the body of the response.
    fn try_get(&self, path: &str) -> Option<String> {
        let mut stream = TcpStream::connect(&self.address).ok()?;
        stream.set_read_timeout(Some(PATIENCE)).ok()?;
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n").ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        head.contains(" 200 ").then(|| body.to_owned())
    }

    fn get(&self, path: &str) -> Value {
        let body = self.try_get(path).unwrap_or_else(|| panic!("no answer to {path}"));
        serde_json::from_str(&body).expect("JSON")
    }

    fn has_alert(&self, name: &str) -> bool {
        let alerts = self.get("/api/v1/alerts");
        let alerts = alerts["data"]["alerts"].as_array().expect("a list");
        alerts.iter().any(|alert| alert["labels"]["alertname"] == name)
    }

    async fn wait_for_alert(&self, name: &str) {
        self.wait_for(name, || self.has_alert(name)).await;
    }

    async fn wait_for(&self, what: &str, is_true: impl Fn() -> bool) {
        let started = Instant::now();
        while !is_true() {
            assert!(started.elapsed() < PATIENCE, "still waiting for {what}");
            sleep(PAUSE).await;
        }
    }

    /// Returns the largest value of each line in a panel.
    fn lines(&self, panel: &Value, period: (f64, f64)) -> BTreeMap<String, f64> {
        let targets = panel["targets"].as_array().expect("a list");
        targets.iter().flat_map(|target| self.line(target, period)).collect()
    }

    fn line(&self, target: &Value, (from, to): (f64, f64)) -> BTreeMap<String, f64> {
        let query = target["expr"].as_str().expect("a query");
        let query = query.replace("$__rate_interval", "2s").replace("$group", ".*");
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let path = format!("/api/v1/query_range?start={from}&end={to}&step=0.2&query={encoded}");
        let answer = self.get(&path);
        let series = answer["data"]["result"].as_array().expect("a list");
        let name = |labels: &Value| {
            let labels = labels.as_object().expect("labels").iter();
            let legend = target["legendFormat"].as_str().expect("a legend").to_owned();
            labels.fold(legend, |legend, (name, value)| {
                legend.replace(&format!("{{{{{name}}}}}"), value.as_str().expect("text"))
            })
        };
        let largest = |values: &Value| {
            let values = values.as_array().expect("a list").iter();
            let numbers = values.filter_map(|value| value[1].as_str()?.parse::<f64>().ok());
            numbers.filter(|number| number.is_finite()).reduce(f64::max)
        };
        series.iter().filter_map(|line| Some((name(&line["metric"]), largest(&line["values"])?))).collect()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
