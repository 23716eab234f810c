//! `redlock jobs`, `status JOB`, and the doubts of `once`, with a clock that the test sets.

use std::process::Stdio;
use std::time::Duration;

use harness::clock::Clock;
use harness::cluster::RedisCluster;
use harness::process::command_without_settings;
use harness::{Cluster, SHORT_TTL, Server, promptly};
use serde_json::Value;

use super::recipes::recipe;

/// A machine with the command.
struct Machine {
    nodes: String,
    zone: &'static str,
}

impl Machine {
    fn of(nodes: String) -> Self {
        Machine { nodes, zone: "UTC" }
    }

    /// Runs a line of the shell at this time of 2027 in UTC, such as `01-04T04:00`. Returns its exit code,
    /// its output and its messages.
    async fn run(&self, time: &str, line: &str) -> (i32, String, String) {
        let time: jiff::Timestamp = format!("2027-{time}Z").parse().expect("a time");
        let clock = Clock::stopped().expect("a clock");
        clock.show(Duration::from_secs(time.as_second().unsigned_abs()));
        let mut shell = command_without_settings("sh");
        shell.args(["-c", &format!("exec {} {line}", env!("CARGO_BIN_EXE_redlock"))]).stdin(Stdio::null());
        shell.envs(clock.surroundings().variables).env("TZ", self.zone);
        shell.env("REDLOCK_NODES", &self.nodes).env("REDLOCK_HOLDER", "web-2");
        shell.envs(["REDLOCK_TTL", "REDLOCK_MAX_TTL"].map(|name| (name, format!("{SHORT_TTL:?}"))));
        let output = promptly(tokio::process::Command::from(shell).output()).await.expect("started");
        let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
        (output.status.code().expect("an exit code"), text(output.stdout), text(output.stderr))
    }

    /// `backup` succeeds in five nights, and `db:invoices` fails in the last three. Two other jobs have named
    /// slots.
    async fn run_five_nights(&self) {
        for day in 4..=8 {
            for (job, program) in
                [("backup", "true"), ("db:invoices", if day < 6 { "true" } else { "false" })]
            {
                let line = format!("once {job} --cron '0 4 * * * UTC' --wait -- {program}");
                let (code, _, said) = self.run(&format!("01-0{day}T04:12"), &line).await;
                assert_eq!((code, &*said), (i32::from(program == "false"), ""));
            }
        }
        for slot in ["v1", "v:"] {
            assert_eq!(self.run(NOW, &format!("once seed --slot {slot} --remember 1h -- true")).await.0, 0);
        }
    }

    async fn assert_table(&self) {
        assert_eq!(self.run(NOW, "jobs").await, (0, TABLE.to_owned(), String::new()));
    }
}

const NOW: &str = "01-08T09:00";

const TABLE: &str = "\
JOB          SCHEDULE       LAST DONE                      LAST 10     NEXT
backup       0 4 * * * UTC  2027-01-08 04:12 UTC by web-2  ?????+++++  2027-01-09 04:00 UTC
db:invoices  0 4 * * * UTC  2027-01-05 04:12 UTC by web-2  ?????++---  2027-01-09 04:00 UTC  overdue
";

#[tokio::test]
async fn job_that_has_failed_for_three_nights_fails_the_check() {
    let server = Server::start().await;
    let machine = Machine::of(server.address());
    machine.run_five_nights().await;
    machine.assert_table().await;
    for (arguments, code, said) in [
        ("backup", 0, ""),
        ("db:invoices --grace 3d", 0, ""),
        ("backup db:invoices", 1, "db:invoices is overdue: its run for 2027-01-08 04:00 UTC is not done"),
        ("backup typo", 1, "typo was not found"),
        ("seed", 1, "seed was not found"),
        ("", 125, "needs the names"),
    ] {
        let found = machine.run(NOW, &format!("jobs --check {arguments}")).await;
        assert!(
            found.0 == code && found.2.contains(said) && found.2.is_empty() == said.is_empty(),
            "{found:?}"
        );
    }
    let (_, status, _) = machine.run(NOW, "status backup").await;
    let [heading, row, rerun, _] = status.lines().collect::<Vec<_>>()[..] else { panic!("{status}") };
    assert!(heading.starts_with("JOB") && row.contains("?????+++++"), "{status}");
    assert!(rerun.ends_with("redlock release once:backup:2027-01-08T04:00:00Z"), "{status}");

    let json = async |line| serde_json::from_str::<Value>(&machine.run(NOW, line).await.1).expect("JSON");
    let (jobs, status) =
        (json("jobs db:invoices typo --json").await, json("status db:invoices --json").await);
    let [job, typo] = [0, 1].map(|index| &jobs["jobs"][index]);
    assert!(*job == status["job"] && job["state"] == "overdue" && typo["state"] == "not_found", "{jobs}");
    assert!(job["last_done"] == "2027-01-05T04:12:00Z" && job["next"] == "2027-01-09T04:00:00Z", "{job}");
    let present = &job["periods"][9];
    assert!(present["state"] == "no_record" && present["scheduled"] == "2027-01-08T04:00:00Z", "{present}");
}

#[tokio::test]
async fn alert_of_the_manual_prints_only_if_a_job_is_overdue_or_the_server_is_down() {
    let mut server = Server::start().await;
    let machine = Machine::of(server.address());
    for job in ["backup", "report"] {
        assert_eq!(
            machine.run("01-04T04:00", &format!("once {job} --cron '0 4 * * * UTC' -- true")).await.0,
            0
        );
    }
    let alert = recipe("redlock jobs backup report").replace("redlock ", "");
    assert_eq!(machine.run("01-05T04:59", &alert).await, (0, String::new(), String::new()));
    let (code, output, said) = machine.run("01-05T05:00", &alert).await;
    assert_eq!((code, &*output, said.lines().count()), (1, "", 2), "{said}");
    server.kill();
    let (code, _, said) = machine.run("01-04T05:00", &alert).await;
    assert!(code == 1 && said.contains("unknown whether"), "{said}");
    let (code, json, _) = machine.run("01-04T05:00", "jobs backup --check --json").await;
    assert!(code == 1 && json.contains(r#""state":"unknown""#), "{json}");
    assert_eq!(machine.run("01-04T05:00", "jobs").await.0, 125);
}

#[tokio::test]
async fn read_only_user_needs_hscan_only_without_names() {
    let server = Server::start().await;
    Machine::of(server.address()).run_five_nights().await;
    server.type_in::<()>("ACL SETUSER reader on >secret ~* +@all -@write -scan -keys").await;
    let machine = Machine::of(format!("redis://reader:secret@127.0.0.1:{}", server.port()));
    machine.assert_table().await;
    server.type_in::<()>("ACL SETUSER reader -hscan").await;
    assert_eq!(machine.run(NOW, "jobs backup db:invoices").await, (0, TABLE.to_owned(), String::new()));
    let (code, _, said) = machine.run(NOW, "jobs").await;
    assert!(code == 125 && said.contains("listing jobs needs +hscan"), "{said}");
}

#[tokio::test]
async fn jobs_are_shown_with_one_of_three_servers_down() {
    let mut cluster = Cluster::start(3).await;
    let machine = Machine::of(cluster.addresses().join(","));
    machine.run_five_nights().await;
    cluster.servers[0].kill();
    machine.assert_table().await;
}

#[tokio::test]
async fn jobs_are_shown_in_a_redis_cluster() {
    let cluster = RedisCluster::start(3, Duration::from_secs(15)).await;
    let machine = Machine::of(cluster.address());
    machine.run_five_nights().await;
    machine.assert_table().await;
}

#[tokio::test]
async fn long_period_names_its_zone_for_machines_in_other_zones_with_tzdata() {
    let server = Server::start().await;
    let machine = |zone| Machine { zone, ..Machine::of(server.address()) };
    let copy = server.directory().join("localtime");
    std::fs::copy("/usr/share/zoneinfo/Europe/Berlin", &copy).expect("tzdata");
    let copy = copy.display().to_string().leak();
    // The clocks change on 28 March.
    for (day, zone) in [(26, "Europe/Berlin"), (27, "Europe/Paris"), (28, copy)] {
        let ran = machine(zone).run(&format!("03-{day}T23:10"), "once a --every 1d -- echo ran").await;
        assert_eq!(ran, (0, "ran\n".to_owned(), String::new()), "{zone}");
    }
    assert_eq!(machine(copy).run("03-28T23:10", "once b --every 1d -- true").await.0, 0);
    let (_, table, _) = machine("Asia/Tokyo").run("03-29T12:00", "jobs").await;
    for part in ["every 1d Europe/Berlin", "???????+++  2027-03-29 22:00 UTC", "every 1d +01", "?????????+"] {
        assert!(table.contains(part), "{part}: {table}");
    }
}

#[tokio::test]
async fn schedule_in_a_missing_zone_fails_the_check_and_only_warns_a_late_start() {
    let server = Server::start().await;
    let machine = Machine::of(server.address());
    server
        .ask::<()>(redis::cmd("SET").arg("redlock#done:a:").arg("schedule:0:cron 0 4 * * * No/Where\u{1b}"))
        .await;
    let (code, table, said) = machine.run(NOW, "jobs a --check").await;
    assert!(
        code == 1 && table.contains(r"No/Where\u{1b}") && said.contains("install tzdata"),
        "{table}{said}"
    );
    let (code, output, said) = machine.run(NOW, "once a --cron '0 3 * * * UTC' -- echo ran").await;
    assert!(code == 0 && output == "ran\n" && said.contains("had the schedule 0 4 * * * No/Where"), "{said}");
}

/// Guarantee: One run of a job
#[tokio::test]
async fn late_start_after_an_edit_runs_only_if_it_is_told_to() {
    let server = Server::start().await;
    let machine = Machine::of(server.address());
    assert_eq!(machine.run("01-01T11:30", "once letter --cron '30 11 * * 5 UTC' -- true").await.0, 0);
    for (options, code, output, messages) in [
        ("", 125, "", &["30 11 * * 5 UTC", "--if-unknown run"][..]),
        ("--if-unreachable run", 125, "", &["unknown whether"]),
        ("--if-unknown run --at-most-once", 125, "", &["cannot be used with --at-most-once"]),
        ("--if-unknown run", 0, "ran\n", &["although it may have run", "now has 0 11 * * 5 UTC"]),
        ("--if-unknown run", 0, "", &[]),
    ] {
        let line = format!("once letter --cron '0 11 * * 5 UTC' --no-overlap {options} -- echo ran");
        let found = machine.run("01-01T18:00", &line).await;
        assert_eq!(
            (found.0, &*found.1, found.2.is_empty()),
            (code, output, messages.is_empty()),
            "{found:?}"
        );
        assert!(messages.iter().all(|part| found.2.contains(part)), "{found:?}");
    }
}

#[tokio::test]
async fn second_schedule_under_one_name_says_why_it_is_skipped() {
    let server = Server::start().await;
    let machine = Machine::of(server.address());
    assert_eq!(machine.run("01-05T00:00", "once books --cron '*/5 * * * * UTC' -- true").await.0, 0);
    let (code, output, said) = machine.run("01-05T00:00", "once books --cron '@daily UTC' -- echo ran").await;
    assert_eq!((code, &*output), (0, ""));
    assert!(said.contains("had the schedule */5 * * * * UTC, and now has 0 0 * * * UTC"), "{said}");
}
