//! Settings from the environment and from files.

use std::path::PathBuf;
use std::time::Duration;

use harness::process::Directory;
use redlock_quorum::{
    Backoff, ConnectError, FencingAfterDataLoss, NodeConfig, Nodes, Redlock, RedlockBuilder, Renewal,
    RestartProtection, SettingsError, WaitBy,
};

use crate::common::only_test;

/// Every setting, with another value than the default.
const SETTINGS: [(&str, &str); 21] = [
    ("nodes", "10.0.0.1, 10.0.0.2"),
    ("password_file", "/run/secrets/redis"),
    ("sentinel_password_file", "/run/secrets/sentinel"),
    ("namespace", "billing"),
    ("holder", "worker-1"),
    ("ttl", "20s"),
    ("max_ttl", "1m"),
    ("acquire_timeout", "2h"),
    ("max_waiters", "7"),
    ("renewal", "3s"),
    ("wait_by", "50ms"),
    ("backoff", "10ms..2s"),
    ("node_timeout", "300ms"),
    ("connect_timeout", "2s"),
    ("margin", "6ms"),
    ("drift_parts_per_million", "20000"),
    ("drift_constant", "3ms"),
    ("restart_protection", "strict"),
    ("fencing_after_data_loss", "trust_the_clock"),
    ("wait_for_reconfigure", "true"),
    ("own_thread", "false"),
];

fn built() -> RedlockBuilder {
    Redlock::builder()
        .nodes(["10.0.0.1", "10.0.0.2"])
        .password_file("/run/secrets/redis")
        .sentinel_password_file("/run/secrets/sentinel")
        .namespace("billing")
        .holder("worker-1")
        .ttl(Duration::from_secs(20))
        .max_ttl(Duration::from_secs(60))
        .acquire_timeout(Duration::from_secs(7_200))
        .max_waiters(7)
        .renewal(Renewal::Every(Duration::from_secs(3)))
        .wait_by(WaitBy::Polling(Duration::from_millis(50)))
        .backoff(Backoff::exponential(Duration::from_millis(10), Duration::from_secs(2)))
        .node_timeout(Duration::from_millis(300))
        .connect_timeout(Duration::from_secs(2))
        .margin(Duration::from_millis(6))
        .drift(20_000, Duration::from_millis(3))
        .restart_protection(RestartProtection::Strict)
        .fencing_after_data_loss(FencingAfterDataLoss::TrustTheClock)
        .wait_for_reconfigure()
        .own_thread(false)
}

/// A test cannot change its own environment, so it starts itself again.
#[test]
fn environment_sets_every_setting() {
    const CHILD: &str = "REDLOCK_TEST_PRINTS_SETTINGS";
    if std::env::var_os(CHILD).is_some() {
        let read = RedlockBuilder::from_env();
        let findings = read.as_ref().map(RedlockBuilder::findings).unwrap_or_default();
        let findings: Vec<_> = findings.iter().map(ToString::to_string).collect();
        return println!("<{read:?}{}>", findings.concat());
    }
    let read = |settings: &[(&str, &str)]| {
        let mut child = only_test(module_path!(), "environment_sets_every_setting");
        child.env(CHILD, "");
        let variables =
            settings.iter().map(|(name, text)| (format!("REDLOCK_{}", name.to_uppercase()), text));
        let output = child.envs(variables).output().expect("this test");
        let text = String::from_utf8(output.stdout).expect("UTF-8");
        let (_, rest) = text.split_once('<').expect("printed settings");
        rest.rsplit_once('>').expect("printed settings").0.to_owned()
    };
    assert_eq!(read(&SETTINGS), format!("{:?}", Ok::<_, ()>(built())));
    assert!(read(&[]).contains("REDLOCK_NODES"));
    let wrong = read(&[("nodes", "10.0.0.1"), ("ttl", "10")]);
    assert!(wrong.contains(r#"REDLOCK_TTL is "10", but must be a duration, such as 10s"#), "{wrong}");

    // An env file without its last newline, to which the address was appended.
    const GLUED: &str = "5sREDLOCK_NODES=redis://:hunter2@10.0.0.1";
    let builder = || Redlock::builder().nodes("memory://");
    let refused = [builder().namespace(GLUED), builder().holder(GLUED)].map(RedlockBuilder::connect_lazy);
    let refused = refused.map(|result| format!("{:?}", result.err()));
    for wrong in refused.into_iter().chain([read(&[("nodes", "10.0.0.1"), ("ttl", GLUED)])]) {
        assert!(wrong.contains("is hidden, because") && !wrong.contains("hunter2"), "{wrong}");
    }

    // A secret that was made with `echo`.
    for (namespace, shown) in [("billing\n", r"billing\n"), (" billing", " billing")] {
        let wrong = read(&[("nodes", "10.0.0.1"), ("namespace", namespace)]);
        assert!(
            wrong.contains(&format!("REDLOCK_NAMESPACE is \"{shown}\", but must be without ")),
            "{wrong}"
        );
    }
    // A secret that PowerShell has written.
    let wrong = read(&[("nodes", "10.0.0.1"), ("namespace", "\u{feff}billing")]);
    assert!(wrong.contains(r#"is "\u{feff}billing", but must be without the invisible"#), "{wrong}");
    let wrong = read(&[("nodes", "10.0.0.1"), ("namespace", "shop-${STAGE}")]);
    assert!(wrong.contains("no shell or template has expanded") && wrong.contains("stop all"), "{wrong}");
    Redlock::builder()
        .nodes("memory://")
        .namespace("shop-${STAGE}")
        .connect_lazy()
        .expect("Rust code is exempt");
    let misspelled = read(&[("nodes", "10.0.0.1"), ("tll", "1s"), ("port", "tcp://10.0.0.1:6379")]);
    assert!(misspelled.ends_with("REDLOCK_TLL has no effect: the setting is REDLOCK_TTL"), "{misspelled}");
    let without_prefix = Redlock::builder().nodes("10.0.0.1").namespace("");
    assert_eq!(read(&[("nodes", "10.0.0.1"), ("namespace", "#none")]), format!("Ok({without_prefix:?})"));
    let without_nodes = read(&[("node", "10.0.0.1")]);
    assert!(without_nodes.contains("must be set instead of REDLOCK_NODE,"), "{without_nodes}");
}

/// As in a plain `cargo test` after the README's commands.
#[test]
fn contributors_settings_do_not_reach_a_child_process() {
    let mut test = only_test(module_path!(), "environment_sets_every_setting");
    test.env("REDLOCK_NODES", "redis://127.0.0.1:1").env("REDLOCK_TTL", "invalid");
    let output = test.output().expect("this program");
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
}

#[cfg(feature = "serde")]
#[test]
fn file_sets_every_setting() {
    let settings = SETTINGS.map(|(name, text)| match text.parse::<u64>() {
        Ok(number) => format!("{name:?}: {number}"),
        Err(_) => format!("{name:?}: {text:?}"),
    });
    let json = format!("{{{}}}", settings.join(", ")).replace(r#""true""#, "true");
    let read: RedlockBuilder = serde_json::from_str(&json).expect("valid settings");
    assert_eq!(format!("{read:?}"), format!("{:?}", built()));
}

/// If one client had nodes from its environment in addition to those in the code, it would use other nodes than the other clients.
#[test]
fn nodes_in_code_replace_the_configured_ones() {
    let configured = Redlock::builder().nodes("redis://10.9.9.9");
    assert_eq!(
        format!("{:?}", configured.nodes("10.0.0.1")),
        format!("{:?}", Redlock::builder().nodes("10.0.0.1"))
    );
}

#[cfg(feature = "serde")]
#[test]
fn file_can_set_the_login_of_each_node() {
    let json = r#"{"nodes": ["10.0.0.1", {"address": "10.0.0.2:7000", "username": "app", "password": "p@ss,word",
        "sentinel_password": 12345, "sentinel_password_file": "/a", "database": 2, "appendfsync_always": true, "connect_timeout": "3s"}]}"#;
    let read: RedlockBuilder = serde_json::from_str(json).expect("valid settings");
    let second = NodeConfig::new("10.0.0.2:7000")
        .username("app")
        .password("p@ss,word")
        .sentinel_password("12345")
        .sentinel_password_file("/a")
        .database(2);
    let second = second.appendfsync_always().connect_timeout(Duration::from_secs(3));
    let built = Redlock::builder().nodes([NodeConfig::new("10.0.0.1"), second]);
    assert_eq!(format!("{read:?}"), format!("{built:?}"));
}

#[cfg(feature = "serde")]
#[test]
fn invalid_file_names_the_setting() {
    for (json, expected) in [
        (r#"{"ttl": 10}"#, r#"ttl is "10", but must be a duration, such as 10s"#),
        (r#"{"tll": "10s"}"#, "unknown setting that resembles ttl"),
        (r#"{"renewal": "sometimes"}"#, r#"renewal is "sometimes", but must be while_held or never"#),
        (r#"{"nodes": [{"address": "a", "pasword": "secret"}]}"#, "unknown setting that resembles password"),
        #[cfg(not(feature = "tls-no-provider"))]
        (r#"{"nodes": [{"address": "a", "client_key": "a"}]}"#, "client_key needs the feature `tls`"),
        #[cfg(feature = "tls-no-provider")]
        (
            r#"{"nodes": [{"address": "a", "ca_certificate": "/no/file"}]}"#,
            "ca_certificate /*** cannot be read",
        ),
        #[cfg(feature = "tls")]
        (
            r#"{"nodes": [{"address": "a", "reload_certificates": true}]}"#,
            "is true, but needs a regular file",
        ),
        (r#"{"namespace": "a", "ttl": "9s", "namespace": "b"}"#, "namespace must be set only once"),
        (
            r#"{"nodes": [{"address": "a", "restart_protection": "strict"}]}"#,
            "restart_protection is a setting of the client, not of a node",
        ),
        (r#"{"nodes": "a", "password": "secret"}"#, "password is a setting of a node, not of the client"),
        #[cfg(feature = "tls-no-provider")]
        (r#"{"nodes": "a", "reload_certificates": true}"#, "reload_certificates is a setting of a node"),
        (r#"{"nodes": "a", "nodes": "b"}"#, "nodes must be set only once"),
        (r#"{"nodes": [{"address": "a", "database": 1, "database": 2}]}"#, "database must be set only once"),
        (r#"{"namespace": "billing "}"#, r#"namespace is "billing ", but must be without whitespace"#),
        (r#"{"namespace": "a\u200bb"}"#, r#"namespace is "a\u{200b}b", but must be without the invisible"#),
        (r#"{"namespace": ""}"#, r##"namespace is "", but must be a name, or "#none""##),
        (r#"{"namespace": "shop-{{ stage }}"}"#, "no shell or template has expanded"),
        (r#"{"namespace": "Bu\u0308ro"}"#, "must be without combining accents"),
        (r#"{"namespace": null}"#, "namespace must be a string"),
        (r#"{"namespace": ["billing"]}"#, "namespace must be a string"),
        (r#"{"nodes": [{"address": "a", "password": 1234.5678}]}"#, "password must be a string"),
        (r#"{"nodes": [{"address": "a", "password": {"secret": 1}}]}"#, "password must be a string"),
        (
            r#"{"nodes": [{"address": "a", "database": "x"}]}"#,
            r#"database is "x", but must be a whole number"#,
        ),
        (r#"{"nodes": [{":secret@10.0.0.1": 6379}]}"#, "unknown setting; the settings are address"),
        (r#"{"secret": 1}"#, "unknown setting; the settings are nodes"),
        (r#"{"nodes": true}"#, "nodes must be an address, or a list"),
        (r#"{"nodes": ["a", 1234]}"#, "a node must be an address, or a map"),
        (r#"{"nodes": [{"username": "a"}]}"#, "the address of a node is missing"),
    ] {
        let error = serde_json::from_str::<RedlockBuilder>(json).expect_err("invalid").to_string();
        let shows_password = error.contains("secret") || error.contains("1234");
        assert!(error.contains(expected) && !shows_password, "{error}");
    }
}

/// Returns three nodes, of which the one with this number is `wrong`.
fn three_with<N: From<String>>(number: usize, wrong: N) -> [N; 3] {
    let mut nodes = [1, 2, 3].map(|port| N::from(format!("redis://127.0.0.1:{port}")));
    nodes[number - 1] = wrong;
    nodes
}

fn settings_error(builder: RedlockBuilder) -> SettingsError {
    match builder.connect_lazy() {
        Err(ConnectError::Settings(error)) => error,
        other => panic!("{other:?}"),
    }
}

fn oversized_password_file(directory: &Directory) -> PathBuf {
    let file = directory.path().join("password");
    std::fs::write(&file, "x".repeat(100_000)).expect("a writable directory");
    file
}

#[test]
fn invalid_node_is_named_by_its_place() {
    let directory = Directory::new();
    let file = oversized_password_file(&directory);
    for number in 1..=3 {
        let check = |list: Nodes, wrong: Nodes| {
            let [error, alone] = [list, wrong].map(|nodes| settings_error(Redlock::builder().nodes(nodes)));
            assert_eq!(error.to_string(), format!("node {number} of 3: {alone}"));
            assert_eq!((error.field(), error.value()), (alone.field(), alone.value()));
            assert_eq!(error.bound(), alone.bound());
            assert!(!format!("{error:?}").contains("secret"), "{error:?}");
        };
        for address in [
            "${REDIS_URL}",
            "redis:/secret",
            "redis://:secret/secret@127.0.0.1",
            "127.0.0.1?appendfsync_always=x",
            "redis+sentinel://127.0.0.1:4,25000/master",
            "redis+cluster://127.0.0.1:4,127.0.0.1:5?votes=2",
        ] {
            let list = three_with(number, address.to_owned());
            check(list.join(",").into(), address.into());
            check(list.into(), address.into());
        }
        let node = || NodeConfig::new("127.0.0.1:4");
        for node in [node().connect_timeout(Duration::ZERO), node().password_file(&file)] {
            check(three_with(number, node.clone()).into(), node.into());
        }
    }
}

/// The cluster has three votes, but one place in the list.
#[test]
fn repeated_node_is_named_by_its_place() {
    let nodes = "redis+cluster://127.0.0.1:1?votes=3,127.0.0.1:2,127.0.0.1:2";
    let error = settings_error(Redlock::builder().nodes(nodes)).to_string();
    assert!(error.starts_with("node 3 of 3: ") && error.contains("listed only once"), "{error}");
}

#[test]
fn invalid_password_file_of_the_client_names_no_node() {
    let builder = Redlock::builder().nodes("127.0.0.1:1,redis+sentinel://127.0.0.1:2/master,127.0.0.1:3");
    let directory = Directory::new();
    let file = oversized_password_file(&directory);
    for builder in [builder.clone().password_file(&file), builder.sentinel_password_file(&file)] {
        let error = settings_error(builder);
        assert!(error.to_string().starts_with(error.field()), "{error}");
    }
}

#[cfg(feature = "serde")]
#[test]
fn invalid_node_in_a_file_is_named_by_its_place() {
    use serde_json::{Value, json};

    let error_of = |nodes: &[Value]| {
        serde_json::from_value::<RedlockBuilder>(json!({ "nodes": nodes })).expect_err("invalid").to_string()
    };
    for wrong in [
        json!(1234),
        json!({ "database": 2 }),
        json!({ "url": "redis://:secret@a" }),
        json!({ "address": "a", "database": "two" }),
        json!({ "address": "a", "ttl": "5s" }),
        json!({ "address": "a", "ca_certificate": "/no/file" }),
    ] {
        let alone = error_of(std::slice::from_ref(&wrong));
        for number in 1..=3 {
            assert_eq!(error_of(&three_with(number, wrong.clone())), format!("node {number} of 3: {alone}"));
        }
    }
}

/// Below `[redlock]`, a table `[[nodes]]` would take the nodes out of that section.
#[cfg(feature = "serde")]
#[test]
fn advice_on_a_misplaced_setting_also_fits_a_section() {
    for json in [r#"{"nodes": "a", "password": "b"}"#, r#"{"nodes": [{"address": "a", "ttl": "5s"}]}"#] {
        let error = serde_json::from_str::<RedlockBuilder>(json).expect_err("misplaced").to_string();
        assert!(error.contains("[[nodes]]") && error.contains("[[redlock.nodes]]"), "{error}");
    }
}

#[test]
fn misleading_list_is_refused_with_its_places() {
    for (nodes, expected) in [
        ("redis://a,b:7000,c/2", "addresses 2 and 3 differ in their database"),
        ("redis://app:secret@a/2, b", "addresses 1 and 2 differ in their database"),
        ("a,b/2?appendfsync_always=true", "addresses 1 and 2 differ in their database"),
        ("a,redis+unix:///b?db=2&pass=secret", "addresses 1 and 2 differ in their database"),
        ("rediss://:secret@a,b,c", "addresses 1 and 2 differ in TLS"),
        ("redis+sentinel://a,b/m,c,d/2", "addresses 2 and 3 differ in their database"),
        ("a,,b", "address 2 is missing"),
        (" ,a", "address 1 is missing"),
        ("redis://:secret@a,,", "address 2 is missing"),
        ("a,b, ,\n", "address 3 is missing"),
        ("redis+sentinel://a,,b/m", "address 2 is missing"),
    ] {
        let error = settings_error(Redlock::builder().nodes(nodes)).to_string();
        assert!(error.contains(expected) && !error.contains("secret"), "{nodes}: {error}");
        assert!(error.contains("stop all clients first"), "{error}");
    }
}

/// Without a runtime, a client fails after its settings were accepted, and connects to nothing.
#[test]
fn list_that_means_what_it_says_is_accepted() {
    let accepted = |nodes: Nodes| {
        let result = Redlock::builder().nodes(nodes).own_thread(false).connect_lazy();
        assert!(matches!(result, Err(ConnectError::NoRuntime)), "{result:?}");
    };
    for nodes in [
        "a, b,",
        "redis://a,b,c",
        "redis://a,b,c/0",
        "redis://a/2,b/2,c/02",
        "redis://a/1,redis://b/2,redis://c",
        "redis+sentinel://a,b,c/master/2",
        "redis+sentinel://a,b/master/2,c,d",
        "redis+cluster://a,b,c?votes=3",
    ] {
        accepted(nodes.into());
    }
    accepted(["a", "b", "redis://c/2"].into());
}

#[test]
#[expect(clippy::needless_borrows_for_generic_args, reason = "each form has its own conversion")]
fn each_form_of_a_list_gives_the_same_nodes() {
    // `Debug` shows only the schemes.
    let list = ["redis://10.0.0.1", "valkey://10.0.0.2"];
    let (text, strings) = (list.join(","), list.map(str::to_owned).to_vec());
    let builders = [
        Redlock::builder().nodes("redis://10.0.0.1, valkey://10.0.0.2"),
        Redlock::builder().nodes(&text),
        Redlock::builder().nodes(text),
        Redlock::builder().nodes(list),
        Redlock::builder().nodes(&list),
        Redlock::builder().nodes(&list[..]),
        Redlock::builder().nodes(&strings),
        Redlock::builder().nodes(strings.clone()),
        Redlock::builder().nodes(list.map(NodeConfig::new)),
        Redlock::builder().nodes(list.map(NodeConfig::from).to_vec()),
        Redlock::builder().nodes(Nodes::from(&*strings)),
    ];
    let shown = builders.map(|builder| format!("{builder:?}"));
    assert!(shown.iter().all(|text| *text == shown[0]), "{shown:#?}");
    assert!(format!("{:?}", Redlock::builder().nodes(NodeConfig::new(list[1]))).contains("valkey://***"));
}
