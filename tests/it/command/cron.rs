//! `--cron`, with a clock that the test sets.

use std::process::Stdio;
use std::time::Duration;

use harness::Cluster;
use harness::clock::Clock;

use super::recipes::recipe;
use super::{bash, on_thread, redlock, run};

const SHOW: [&str; 4] = ["--", "sh", "-c", "printf '%s %s' $REDLOCK_SLOT $REDLOCK_DATE"];

/// Runs the command at this time in UTC, on a machine in another zone. Returns its output and its messages.
async fn run_at(cluster: &Cluster, time: &str, arguments: &[&str]) -> (String, String) {
    let time: jiff::Timestamp = format!("{time}Z").parse().expect("a time");
    let clock = Clock::stopped().expect("a clock");
    clock.show(Duration::from_secs(time.as_second().unsigned_abs()));
    let mut command = redlock(cluster);
    command.envs(clock.surroundings().variables).env("TZ", "AAA-12").args(arguments).stdin(Stdio::null());
    let output = on_thread(move || command.output()).await.expect("started");
    assert!(output.status.success(), "{output:?}");
    let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
    (text(output.stdout), text(output.stderr))
}

#[tokio::test]
async fn early_and_late_starts_count_for_their_scheduled_time_with_tzdata() {
    let cluster = Cluster::start(1).await;
    let job = [&["once", "a", "--cron", "30 0 * * MON-FRI Europe/Berlin", "--wait"][..], &SHOW].concat();
    for (time, expected) in [
        ("2027-03-25T23:29:31", "2027-03-25T23:30:00Z 2027-03-26"),
        ("2027-03-26T00:10:00", ""),
        ("2027-03-27T09:00:00", ""),
        ("2027-03-28T22:30:01", "2027-03-28T22:30:00Z 2027-03-29"),
    ] {
        assert_eq!(run_at(&cluster, time, &job).await, (expected.to_owned(), String::new()), "{time}");
    }
}

/// As in a crontab whose zone is an hour ahead.
#[tokio::test]
async fn start_that_is_nearer_to_the_next_time_prints_both_even_if_it_skips() {
    let cluster = Cluster::start(1).await;
    let job = [&["once", "a", "--cron", "0 3 1 * * UTC"][..], &SHOW].concat();
    for expected in ["2027-01-01T03:00:00Z 2027-01-01", ""] {
        let (output, said) = run_at(&cluster, "2027-02-01T02:00:00", &job).await;
        assert_eq!((&*output, said.lines().count()), (expected, 1), "{said}");
        assert!(
            said.contains("2027-01-01 03:00:00 UTC") && said.contains("2027-02-01 03:00:00 UTC"),
            "{said}"
        );
    }
}

#[tokio::test]
async fn status_shows_the_slot_and_the_previous_one() {
    let cluster = Cluster::start(1).await;
    run_at(&cluster, "2027-01-01T00:00:00", &["once", "a", "--cron", "@daily UTC", "--", "true"]).await;
    let status = ["status", "a", "--cron", "@daily UTC"];
    let (today, _) = run_at(&cluster, "2027-01-01T12:00:00", &status).await;
    assert!(today.starts_with("done since") && today.contains("next: 2027-01-02 00:00:00 UTC"), "{today}");
    let (tomorrow, _) = run_at(&cluster, "2027-01-02T12:00:00", &status).await;
    assert!(
        tomorrow.starts_with("not done") && tomorrow.contains("previous period: done since"),
        "{tomorrow}"
    );
    let (_, released, _) = run(&cluster, &["release", "once:a:2027-01-01T00:00:00Z", "--yes"]).await;
    assert!(
        today.contains("once:a:2027-01-01T00:00:00Z") && released.contains("can run again"),
        "{released}"
    );
}

#[tokio::test]
async fn only_utc_works_without_tzdata() {
    let cluster = Cluster::start(1).await;
    for (schedule, code, message) in [
        ("@daily UTC", 0, ""),
        ("@daily Europe/Nowhere", 125, "install tzdata"),
        ("0 0 * * *", 125, "and then a time zone"),
    ] {
        let mut command = redlock(&cluster);
        command.env("TZDIR", cluster.servers[0].directory()).env("TZ", "No/Where");
        command.args(["once", "a", "--cron", schedule, "--", "true"]);
        let output = on_thread(move || command.output()).await.expect("started");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && said.contains(message), "{schedule}: {said}");
    }
}

#[tokio::test]
async fn inner_lock_passes_the_date_on_without_a_warning() {
    let cluster = Cluster::start(1).await;
    let inner = redlock(&cluster);
    let inner: Vec<_> =
        [inner.get_program()].into_iter().chain(inner.get_args()).flat_map(|it| it.to_str()).collect();
    let line = [&["once", "a", "--cron", "@daily UTC", "--"][..], &inner, &["run", "b"], &SHOW].concat();
    assert_eq!(
        run_at(&cluster, "2027-01-01T00:00:00", &line).await,
        ("2027-01-01 ".to_owned(), String::new())
    );
}

/// As the manual advises.
#[tokio::test]
async fn named_slot_reruns_an_earlier_time() {
    let cluster = Cluster::start(1).await;
    run_at(&cluster, "2027-01-01T02:00:00", &["once", "invoices", "--cron", "0 2 1 * * UTC", "--", "true"])
        .await;
    let rerun = recipe("redlock once invoices --slot").replace("/srv/invoices", "printenv REDLOCK_DATE");
    assert_eq!(bash(&cluster, &rerun).await.1, "");
    run(&cluster, &["release", "once:invoices:2027-01-01T02:00:00Z", "--yes"]).await;
    assert_eq!(bash(&cluster, &rerun).await.1, "2027-01-01\n");
}
