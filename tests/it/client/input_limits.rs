//! Input outside the limits in docs/settings.md is refused at once, with the setting and the limit.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use harness::process::Directory;
use harness::{Server, memory_nodes, over, promptly};
use redlock_quorum::{AcquireError, Backoff, ConnectError, NodeConfig, Redlock, Renewal};

use crate::common::{ms, secs};

const KIB: usize = 1024;

/// Creates a sparse file of zeros.
fn file_of(directory: &Directory, bytes: usize) -> PathBuf {
    let path = directory.path().join(bytes.to_string());
    File::create(&path).and_then(|file| file.set_len(bytes as u64)).expect("a writable directory");
    path
}

#[tokio::test]
async fn login_or_namespace_above_the_limit_is_an_invalid_setting() {
    let (server, directory) = (Server::start().await, Directory::new());
    let (file, long) = (file_of(&directory, 64 * KIB + 1), "x".repeat(64 * KIB + 1));
    let node = || NodeConfig::new(server.address());
    let sentinel = || NodeConfig::new(format!("redis+sentinel://{}/mymaster", server.address()));
    for (builder, setting) in [
        (over([node()]).password_file(&file), "password_file"),
        (over([node().password_file(&file)]), "password_file"),
        (over([sentinel()]).sentinel_password_file(&file), "sentinel_password_file"),
        (over([sentinel().sentinel_password(&long)]), "sentinel_password"),
        (over([node().password(&long)]), "password"),
        (over([node().username(&long)]), "username"),
        (over([node()]).namespace(&long), "namespace"),
    ] {
        let Err(ConnectError::Settings(error)) = builder.connect_lazy() else {
            panic!("{setting} is accepted")
        };
        assert_eq!(error.field(), setting);
        let error = error.to_string();
        assert!(
            error.contains("65537") && error.contains("at most 65536 bytes") && !error.contains("xxx"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn login_and_names_at_the_limit_grant_a_lock() {
    let (server, directory) = (Server::start().await, Directory::new());
    let longest = "x".repeat(64 * KIB);
    let builder = over([server.address()]).password_file(file_of(&directory, 64 * KIB)).namespace(&longest);
    let redlock = promptly(builder.connect()).await.expect("the default user accepts any password");
    promptly(redlock.mutex(&longest).run(async |_| ())).await.expect("free");
    let error = redlock.namespace(longest + "x").mutex("job").acquire().await.expect_err("too long");
    assert!(matches!(&error, AcquireError::Settings(error) if error.field() == "namespace"), "{error}");
}

#[tokio::test]
async fn login_of_unknown_size_fails_the_connect() {
    let server = Server::start().await;
    let node = || NodeConfig::new(server.address());
    let callback =
        node().credentials(|| async { Ok::<_, String>((String::new(), "x".repeat(64 * KIB + 1))) });
    for node in [callback, node().password_file("/dev/zero")] {
        let error = promptly(over([node]).connect()).await.expect_err("too long").to_string();
        assert!(error.contains("password") && error.contains("at most 65536 bytes"), "{error}");
    }
}

#[cfg(all(feature = "serde", feature = "tls"))]
#[test]
fn certificate_file_above_the_limit_is_refused() {
    let directory = Directory::new();
    let (largest, larger) = (file_of(&directory, 16 * KIB * KIB), file_of(&directory, 16 * KIB * KIB + 1));
    let mut node = serde_json::json!({"address": "rediss://a"});
    let settings = ["ca_certificate", "client_certificate", "client_key"];
    settings.iter().for_each(|setting| node[setting] = largest.to_str().into());
    let _ = serde_json::from_value::<NodeConfig>(node.clone()).expect("only a connect parses the files");
    for setting in settings {
        let mut node = node.clone();
        node[setting] = larger.to_str().into();
        let error = serde_json::from_value::<NodeConfig>(node).expect_err("too large").to_string();
        assert!(error.contains(setting) && error.contains("at most 16777216 bytes"), "{error}");
    }
}

#[cfg(all(feature = "serde", feature = "tls"))]
#[test]
fn pem_in_place_of_a_path_is_refused_and_not_shown() {
    let directory = Directory::new();
    let file = file_of(&directory, 0);
    let key = rcgen::KeyPair::generate().expect("a key").serialize_pem();
    for setting in ["ca_certificate", "client_certificate", "client_key"] {
        let error_for = |value: &str| {
            let mut node =
                serde_json::json!({"address": "rediss://a", "client_certificate": file, "client_key": file});
            node[setting] = value.into();
            serde_json::from_value::<NodeConfig>(node).expect_err("no such file").to_string()
        };
        for pasted in [
            &key,
            &format!("Bag Attributes\n{key}"),
            // In Base64, as in a Kubernetes Secret, and without its first line.
            "LS0tLS1CRUdJTiBQUklWQVRFIEtFWS0tLS0tCnNlY3JldAo=",
            "MIGHAgEAMBMG",
        ] {
            let error = error_for(pasted);
            assert!(error.starts_with(&format!("{setting} *** cannot be read: ")), "{error}");
        }
        let folder = directory.path().display();
        let error = error_for(&format!("{folder}/missing.pem"));
        assert!(error.starts_with(&format!("{setting} {folder}/*** cannot be read: ")), "{error}");
    }
}

#[cfg(feature = "cli")]
#[test]
fn settings_file_above_the_limit_is_refused() {
    let directory = Directory::new();
    for (bytes, is_refused) in [(KIB * KIB, false), (KIB * KIB + 1, true)] {
        let file = directory.path().join("redlock.toml");
        std::fs::write(&file, "#".repeat(bytes)).expect("a writable directory");
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_redlock"));
        let output = command.arg("--config").arg(file).arg("status").output().expect("the command starts");
        let error = String::from_utf8_lossy(&output.stderr);
        let expected = if is_refused { "at most 1048576 bytes" } else { "at least 1 node" };
        assert!(output.status.code() == Some(125) && error.contains(expected), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn group_above_the_limit_is_refused_by_each_kind() {
    let redlock = memory_nodes(1).redlock();
    for (bytes, is_refused) in [(256, false), (257, true)] {
        let group = "x".repeat(bytes);
        for error in [
            redlock.mutex_all(["a", "b"]).group(&group).acquire().await.err().map(|error| error.to_string()),
            redlock.semaphore("c", 2).group(&group).acquire().await.err().map(|error| error.to_string()),
            redlock.rwlock("d").write().group(&group).acquire().await.err().map(|error| error.to_string()),
            redlock.election("e").group(&group).campaign().await.err().map(|error| error.to_string()),
            redlock
                .once("f")
                .slot("1", Duration::MAX)
                .group(&group)
                .inspect()
                .await
                .err()
                .map(|error| error.to_string()),
        ] {
            assert_eq!(error.is_some_and(|error| error.starts_with("group is")), is_refused);
        }
    }
}

#[cfg(feature = "serde")]
#[test]
fn error_about_long_input_is_short() {
    let long = "x".repeat(100 * KIB);
    for settings in [
        serde_json::json!({ &long: 1 }),
        serde_json::json!({ "ttl": long }),
        serde_json::json!({ "nodes": [{ "address": "a", &long: 1 }] }),
        serde_json::json!({ "nodes": [{ "address": "a", "ca_certificate": long }] }),
    ] {
        let error = serde_json::from_value::<redlock_quorum::RedlockBuilder>(settings).expect_err("invalid");
        assert!(error.to_string().len() < KIB, "{:.200}", error.to_string());
    }
}

#[cfg(feature = "cli")]
#[tokio::test]
async fn pipe_is_read_only_if_it_gets_a_writer() {
    const NO_WRITER: &str = "pipe cannot be read: it is a pipe, and nothing has written to it";
    const IS_READ: &str = "ttl is \"x\"";
    let lines = [
        (r#""$0" --config pipe status"#, NO_WRITER),
        (r#""$0" --config <(echo 'nodes = [{ address = "a", ca_certificate = "pipe" }]') status"#, NO_WRITER),
        (r#""$0" --config <(echo 'ttl = "x"') status"#, IS_READ),
        (r#""$0" --config <(printf 'ttl = '; sleep 2.5; echo '"x"') status"#, IS_READ),
        (r#""$0" --config <(sleep 2.5; echo 'ttl = "x"') status"#, IS_READ),
        (r#"echo 'ttl = "x"' >pipe & "$0" --config pipe status"#, IS_READ),
    ];
    futures::future::join_all(lines.map(async |(line, expected)| {
        let directory = Directory::new();
        let mut shell = tokio::process::Command::new("bash");
        shell.args(["-c", &format!("mkfifo pipe; {line}"), env!("CARGO_BIN_EXE_redlock")]);
        let output = promptly(shell.current_dir(directory.path()).output()).await.expect("started");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(125) && error.contains(expected), "{line}: {error}");
    }))
    .await;
}

#[tokio::test(start_paused = true)]
async fn invalid_input_is_rejected_with_field_value_and_limit() {
    let redlock = memory_nodes(3).redlock();
    let mutex = || redlock.mutex("a");
    for (mutex, message) in [
        (redlock.mutex(""), "resource is \"\", but must be at least 1 byte"),
        (redlock.mutex(vec![0; 65_537]), "resource is \"65537 bytes\", but must be at most 65536 bytes"),
        (mutex().ttl(Duration::from_micros(10)), "ttl is 10µs, but must be at least 1ms"),
        (mutex().ttl(ms(7)), "ttl is 7ms, but must be longer than drift plus margin (7.07ms)"),
        (
            mutex().ttl(secs(11)).renewal(Renewal::Never),
            "ttl is 11s, but must be at most the max_ttl of 10s, unless the lock is renewed automatically",
        ),
        (
            mutex().backoff(Backoff::exponential(Duration::ZERO, secs(1))),
            "backoff is 0ns, but must be above zero",
        ),
        (mutex().metadata("x".repeat(600)), "metadata is"),
        (mutex().group("x".repeat(257)), "group is \"257 bytes\", but must be at most 256 bytes"),
        (redlock.namespace("a#b").mutex("a"), "namespace is \"a#b\", but must be without any of"),
    ] {
        let error = mutex.acquire().await.expect_err("refused");
        assert!(matches!(error, AcquireError::Settings(_)), "{error}");
        assert!(error.to_string().starts_with(message), "{error}");
    }
    for (builder, message) in [
        (Redlock::builder(), "nodes is \"\", but must be at least 1 node"),
        (
            Redlock::builder().nodes(["a", "b", "A:6379"]),
            "node 3 of 3: nodes is \"***\", but must be listed only once",
        ),
        (Redlock::builder().nodes(["redis://u:secret@a:b"]), "nodes is \"redis://***\", but must be host"),
        (
            Redlock::builder().nodes(["a"]).namespace("a:b"),
            "namespace is \"a:b\", but must be without any of",
        ),
        (
            Redlock::builder().nodes((1..=65).map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>()),
            "nodes is \"65 addresses\", but must be at most 64 addresses",
        ),
        (Redlock::builder().nodes("a".repeat(254)), "nodes is \"***\", but must be host"),
        (Redlock::builder().nodes(["a"]).max_ttl(Duration::ZERO), "max_ttl is 0ns, but must be at least 1ms"),
        (
            Redlock::builder().nodes(["a"]).max_ttl(Duration::ZERO).renewal(Renewal::Never),
            "max_ttl is 0ns, but must be at least 1ms",
        ),
        (Redlock::builder().nodes(["a"]).max_ttl(ms(1)), "max_ttl is 1ms, but must be longer than drift"),
        (Redlock::builder().nodes(["a"]).holder("a:b"), "holder is \"a:b\", but must be without ':'"),
        (
            Redlock::builder().nodes(["a"]).ttl(ms(1)).max_ttl(ms(1)),
            "ttl is 1ms, but must be longer than drift plus margin (7.01ms)",
        ),
        (
            Redlock::builder().nodes(["a"]).ttl(secs(5)).max_ttl(secs(4)).renewal(Renewal::Never),
            "ttl is 5s, but must be at most the max_ttl of 4s",
        ),
        (
            Redlock::builder().nodes(["a"]).connect_timeout(Duration::ZERO),
            "connect_timeout is 0ns, but must be above zero and at most 3600s",
        ),
        (
            Redlock::builder().nodes(["a"]).connect_timeout(secs(3_601)),
            "connect_timeout is 3601s, but must be above zero and at most 3600s",
        ),
    ] {
        let error = builder.connect().await.expect_err("refused");
        assert!(matches!(error, ConnectError::Settings(_)), "{error}");
        assert!(error.to_string().starts_with(message), "{error}");
    }
}
