//! `--help` fits a terminal, and its examples can be copied.

use std::process::Command;

const CRON_LINE: &str = "  0 * * * *  /usr/local/bin/redlock once report --cron '0 * * * * UTC' --no-overlap --max-time 15m --wait -- /srv/report.sh";

fn help(verb: &str, columns: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
    command.args(verb.split_whitespace()).arg("--help").env("COLUMNS", columns);
    let output = command.output().expect("started");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

#[test]
fn only_the_cron_line_exceeds_80_columns() {
    for verb in ["", "run", "once", "list", "status", "release", "bootstrap", "reconfigure"] {
        for line in help(verb, "").lines() {
            assert!(line.len() <= 80 || line == CRON_LINE, "{verb}: {line}");
            assert_eq!(line.matches('\'').count() % 2, 0, "{verb}: a quoted command is split: {line}");
        }
    }
}

#[test]
fn cron_line_stays_whole_in_a_narrow_terminal() {
    let help = help("", "40");
    assert!(help.lines().any(|line| line == CRON_LINE), "{help}");
}
