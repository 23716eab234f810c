//! The command shows no secret, wherever a mistake has put it.

use harness::process::{Directory, command_without_settings};
use harness::rewriter::Rewriter;
use harness::{Cluster, Server, promptly};

use super::run;

/// Returns all output of a `redlock list` that must fail.
async fn refusal(variables: &[(&str, &str)], arguments: &[&str]) -> String {
    let mut command = tokio::process::Command::from(command_without_settings(env!("CARGO_BIN_EXE_redlock")));
    command.envs(variables.iter().copied()).args(arguments).arg("list");
    let output = promptly(command.output()).await.expect("started");
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8")
}

#[tokio::test]
async fn secret_in_place_of_a_path_is_not_shown() {
    let server = Server::start().await;
    let (nodes, folder) = (server.address(), server.directory().display().to_string());
    for (path, shown) in [
        ("HUNTER".to_owned(), "***".to_owned()),
        (format!("{folder}/HUNTER/HUNTER"), format!("{folder}/***")),
    ] {
        for (said, setting) in [
            (
                refusal(&[("REDLOCK_NODES", &nodes), ("REDLOCK_PASSWORD_FILE", &path)], &[]).await,
                "password_file",
            ),
            (refusal(&[], &["--config", &path]).await, "settings file"),
        ] {
            assert!(said.contains(&format!("the {setting} {shown} cannot be read")), "{said}");
            assert!(!said.contains("HUNTER"), "{said}");
        }
    }
}

#[tokio::test]
async fn misplaced_address_or_variable_is_not_repeated() {
    const URL: &str = "redis://:HUNTER@10.0.0.1";
    const IS_ADDRESS: &str = "this is an address, not a name";
    let cluster = Cluster::start(1).await;
    for (line, expected_code, advice) in [
        ("status URL", 125, "--escaped"),
        ("status REDISS+SENTINEL://:HUNTER@a/b", 125, IS_ADDRESS),
        ("release URL --yes", 125, IS_ADDRESS),
        ("list URL", 125, IS_ADDRESS),
        ("run URL -- true", 125, IS_ADDRESS),
        ("run URL\r -- true", 125, IS_ADDRESS),
        ("once URL --every 1h -- true", 125, IS_ADDRESS),
        ("URL status", 125, "redis://***"),
        ("status a URL", 125, "REDLOCK_NODES"),
        ("status a app:HUNTER@10.0.0.1", 125, "app:***"),
        ("status --url=URL", 125, "--url"),
        ("status -uURL", 125, "-u"),
        ("status --json=URL", 125, "--json"),
        ("run a --wait URL -- true", 125, "--wait"),
        ("once a --cron URL -- true", 125, "--cron"),
        ("once a --slot URL\r --remember 1h -- true", 125, "--slot"),
        ("run a PGPASSWORD=HUNTER pg_dump", 125, "PGPASSWORD=***"),
        ("run a -- PGPASSWORD=HUNTER pg_dump", 127, "-- env NAME=VALUE PROGRAM"),
        ("once a --every 1h -v -- PGPASSWORD=HUN/TER/HUNTER pg_dump", 127, "PGPASSWORD=***"),
        ("run a -- URL", 127, "redis://***"),
        ("run a -- env PGPASSWORD=HUNTER true", 0, ""),
    ] {
        let line = line.replace("URL", URL);
        let (code, output, error) = run(&cluster, &line.split(' ').collect::<Vec<_>>()).await;
        assert!(code == expected_code && error.contains(advice), "{line}: {code} {error}");
        assert!(!(output + &error).contains("HUN"), "{line}: {error}");
    }
}

#[tokio::test]
async fn invalid_settings_file_shows_only_known_keys() {
    let directory = Directory::new();
    let file = directory.path().join("redlock.toml");
    for (text, expected) in [
        ("HUNTER==", "line 1: "),
        ("HUNTER=1", "unknown setting"),
        ("HUNTER=1\nHUNTER=2", "line 2: "),
        ("[HUNTER]\n[HUNTER]", "line 2: "),
        ("HUNTER=1\nHUNTER.a=2", "line 2: "),
        ("ttl = HUNTER", "(ttl)"),
        ("[[nodes]]\npassword = HUNTER", "(password)"),
    ] {
        std::fs::write(&file, text).expect("a writable directory");
        let said = refusal(&[], &["--config", file.to_str().expect("UTF-8")]).await;
        assert!(said.contains(expected) && !said.contains("HUNTER"), "{text}: {said}");
    }
}

/// The gap in a known sentence would reveal the password.
#[tokio::test]
async fn common_password_is_not_masked_in_our_own_words() {
    let server = Server::start_with(&["--requirepass", "redis"]).await;
    for (login, expected) in
        [(":redis", "write redis:// instead"), ("typo:password", "wrong user name or password")]
    {
        let nodes = format!("redis+cluster://{login}@{}", server.address());
        let said = refusal(&[("REDLOCK_NODES", &nodes)], &[]).await;
        assert!(said.contains(expected) && !said.contains("***"), "{said}");
    }
}

#[tokio::test]
async fn error_of_a_discovery_is_masked_and_escaped() {
    const REPEATS: &str = "HUNTER\x1b[2J";
    let server = Server::start_with(&["--requirepass", "HUNTER"]).await;
    let rules = &[("cluster support disabled", REPEATS), ("unknown command", REPEATS)];
    let proxy = Rewriter::before(&server, rules).await;
    let (address, file) = (proxy.address(), server.directory().join("password"));
    std::fs::write(&file, "HUNTER").expect("a writable directory");
    let file = file.to_str().expect("UTF-8");
    for nodes in [
        format!("redis+cluster://:HUNTER@{address}"),
        format!("redis+cluster://{address}"),
        format!("redis+sentinel://{address}/master?sentinel_password=HUNTER"),
        format!("redis+sentinel://{address}/master"),
    ] {
        let variables = [
            ("REDLOCK_NODES", &*nodes),
            ("REDLOCK_PASSWORD_FILE", file),
            ("REDLOCK_SENTINEL_PASSWORD_FILE", file),
        ];
        let said = refusal(&variables, &[]).await;
        assert!(said.contains(r"***\u{1b}[2J") && !said.contains("HUNTER"), "{nodes}: {said}");
    }
}
