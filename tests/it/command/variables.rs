//! A machine with a mistake in its variables must not take another lock than the other machines.

use harness::process::command_without_settings;
use harness::{Cluster, promptly};
use redlock_quorum::internal::setting_names;

use crate::repository::tidy::{read, repository_files};

/// Lists the locks with these variables, and with these lines in a file for `--config`. The value `NODES`
/// stands for the server. Returns the exit code and the standard error.
async fn list(cluster: &Cluster, variables: &[(&str, &str)], file: Option<&str>) -> (i32, String) {
    let nodes = cluster.addresses().join(",");
    let mut command = tokio::process::Command::from(command_without_settings(env!("CARGO_BIN_EXE_redlock")));
    command.envs(variables.iter().map(|(name, value)| (name, value.replace("NODES", &nodes))));
    if let Some(lines) = file {
        let file = cluster.servers[0].directory().join("variables.toml");
        std::fs::write(&file, format!("nodes = {nodes:?}\n{lines}")).expect("a writable directory");
        command.arg("--config").arg(file);
    }
    let output = promptly(command.args(["list", "a"]).output()).await.expect("started");
    (output.status.code().expect("an exit code"), String::from_utf8(output.stderr).expect("UTF-8"))
}

const NODES: (&str, &str) = ("REDLOCK_NODES", "NODES");
const BILLING: (&str, &str) = ("REDLOCK_NAMESPACE", "billing");
const MISSPELLED: (&str, &str) = ("REDLOCK_NAMSPACE", "billing");

#[tokio::test]
async fn mistake_that_selects_other_locks_is_refused() {
    let cluster = Cluster::start(1).await;
    for (variables, file, expected) in [
        (
            &[NODES, MISSPELLED][..],
            None,
            "REDLOCK_NAMESPACE is not set, but must be set instead of REDLOCK_NAMSPACE,",
        ),
        (&[NODES, ("\u{feff}REDLOCK_NAMESPACE", "billing")], None, r"instead of \u{feff}REDLOCK_NAMESPACE,"),
        (&[("REDLOCK_NODE", "NODES")], None, "instead of REDLOCK_NODE,"),
        (&[NODES, ("REDLOCK_PREFIX", "billing")], None, "the prefix of the keys is REDLOCK_NAMESPACE"),
        (&[NODES, ("REDLOCK_DATABASE", "2")], None, "REDLOCK_DATABASE is set, but must be removed"),
        (&[NODES, ("REDLOCK_DB", "2")], None, "as in redis://host/2"),
        (&[NODES, ("REDLOCK_NAMESPACE", "\"billing\"")], None, "must be without quotes"),
        (&[NODES, ("REDLOCK_NAMESPACE", "''")], None, "must be without quotes"),
        (&[NODES, ("REDLOCK_NAMESPACE", "")], None, "or \"#none\""),
        (&[("REDLOCK_NODES", "NODES,,")], None, "address 2 is missing"),
        (&[("REDLOCK_NODES", "redis://NODES,NODES/2")], None, "differ in their database"),
        (&[], Some("namespace = ''"), "or \"#none\""),
        (&[BILLING], Some(""), "the namespace of the settings file (\"redlock\")"),
        (&[BILLING], Some("namespace = 'other'"), "the namespace of the settings file (\"other\")"),
        (&[("REDLOCK_NAMESPACE", "")], Some("namespace = '#none'"), "only the file counts"),
        (&[("REDLOCK_NODES", ""), BILLING], Some(""), "only the file counts"),
        (&[MISSPELLED], Some(""), "instead of REDLOCK_NAMSPACE,"),
        (&[("REDLOCK_DB", "2")], Some(""), "REDLOCK_DB is set"),
    ] {
        let (code, error) = list(&cluster, variables, file).await;
        assert!(code == 125 && error.contains(expected), "{variables:?} {file:?}: {error}");
        assert!(
            error.contains("stop all clients first") && error.contains("stay under the old name"),
            "{error}"
        );
        assert_eq!(error.lines().count(), 1, "{error}");
    }
}

#[tokio::test]
async fn mistake_that_keeps_the_locks_gives_one_warning() {
    let cluster = Cluster::start(1).await;
    for (variables, file, expected) in [
        (
            &[NODES, BILLING, ("REDLOCK_NAMSPACE", "other")][..],
            None,
            "REDLOCK_NAMSPACE has no effect: the setting is",
        ),
        (&[NODES, ("REDLOCK_NODE", "worker-1")], None, "REDLOCK_NODE has no effect: the setting is"),
        (&[NODES, ("REDLOCK_HOLDER", "'a'")], None, "the quotes in REDLOCK_HOLDER"),
        (&[NODES, ("REDLOCK_NAME_SPACES", "a")], None, "REDLOCK_NAME_SPACES has no effect: there is no such"),
        (
            &[NODES, ("REDLOCK_NODES:redis://:secret", "=@a")],
            None,
            "the variable REDLOCK_NODES*** has no effect",
        ),
        (&[("REDLOCK_URL", "a")], Some(""), "REDLOCK_URL has no effect: there is no such"),
        (&[BILLING], Some("namespace = 'billing'"), "REDLOCK_NAMESPACE has no effect, because --config"),
        (&[("REDLOCK_NAMESPACE", "#none")], Some("namespace = '#none'"), "REDLOCK_NAMESPACE has no effect"),
        (&[MISSPELLED], Some("namespace = 'billing'"), "REDLOCK_NAMSPACE has no effect"),
        (&[("REDLOCK_TTL", "1s")], Some("namespace = '\"billing\"'"), "REDLOCK_TTL has no effect"),
        (
            &[NODES, BILLING, ("REDLOCK_DB", "2")],
            Some(""),
            "REDLOCK_NAMESPACE has no effect, because --config",
        ),
    ] {
        let (code, error) = list(&cluster, variables, file).await;
        assert_eq!(error.matches(expected).count(), 1, "{variables:?} {file:?}: {error}");
        assert_eq!(code, 0, "{variables:?} {file:?}: {error}");
    }
}

#[tokio::test]
async fn variables_of_kubernetes_and_of_our_manifests_give_no_warning() {
    let cluster = Cluster::start(1).await;
    let files = repository_files().into_iter();
    let texts: Vec<_> =
        files.filter(|file| file.starts_with("deploy") || file.starts_with("src/bin")).map(read).collect();
    let words =
        texts.iter().flat_map(|text| text.split(|letter: char| !letter.is_alphanumeric() && letter != '_'));
    let settings: Vec<_> = setting_names().map(|(_, variable)| variable).collect();
    let ours =
        words.filter(|word| word.starts_with("REDLOCK_") && *word != "REDLOCK_" && !settings.contains(word));
    let mut normal = vec![NODES, ("REDLOCK_PORT", "tcp://10.0.0.1:6379")];
    normal.extend(ours.map(|name| (name, "a")));
    assert!(normal.contains(&("REDLOCK_PASSWORD", "a")) && normal.contains(&("REDLOCK_TOKEN", "a")));
    let (_, error) = list(&cluster, &normal, None).await;
    assert!(!error.contains("REDLOCK_"), "{error}");
}
