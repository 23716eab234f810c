//! The wait for a server on another host that has just started.

use std::process::{Command, Stdio};

use futures::future::join_all;
use harness::Server;
use harness::hosts::Host;

use super::output_of;

/// Returns the exit code and all output. `on_terminal` puts the command under `script`.
async fn typed(server: &Server, arguments: &str, on_terminal: bool) -> (Option<i32>, String) {
    let line = format!(r#""$REDLOCK" {arguments}"#);
    let mut command = Command::new(if on_terminal { "script" } else { "sh" });
    if on_terminal {
        command.args(["--quiet", "--return", "/dev/null"]);
    }
    command.args(["-c", &line]).env("REDLOCK", env!("CARGO_BIN_EXE_redlock"));
    command.env("REDLOCK_NODES", server.address()).stdin(Stdio::null());
    let output =
        output_of(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("started")).await;
    (output.status.code(), String::from_utf8([output.stderr, output.stdout].concat()).expect("UTF-8"))
}

#[tokio::test]
#[ignore = "needs network namespaces"]
async fn wait_for_a_new_server_is_explained_only_to_a_person() {
    let host = Host::new().expect("a network namespace");
    let server = Server::start_on(&host).await;
    let silent = [
        "run a -- echo ran",
        "run b -n -- echo ran",
        "run c -n --fenced -- echo ran",
        "run d --wait 25s -- echo ran",
        "once e --every 1h -- echo ran",
    ];
    let explained = [("run f -v -- true", false), ("run g -- true", true), ("status", true), ("list", true)];
    let (silent_ends, explained_ends) = tokio::join!(
        join_all(silent.map(|arguments| typed(&server, arguments, false))),
        join_all(explained.map(|(arguments, on_terminal)| typed(&server, arguments, on_terminal))),
    );
    assert_eq!(silent_ends, vec![(Some(0), "ran\n".to_owned()); silent.len()]);
    for (code, text) in explained_ends {
        assert_eq!((code, text.matches("all servers have just started").count()), (Some(0), 1), "{text}");
        assert!(!text.contains("still connecting"), "{text}");
    }
}
