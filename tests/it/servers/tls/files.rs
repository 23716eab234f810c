//! Mistakes in the certificate files of a settings file. No test here needs a server.

use harness::process::Directory;
use redlock_quorum::{ConnectError, RedlockBuilder};
use serde_json::{Value, json};

use super::{Authority, HERE, write};

/// The settings of a node with valid files.
fn node(directory: &Directory) -> Value {
    let authority = Authority::new("ours");
    let client = authority.sign(&HERE);
    json!({
        "address": "rediss://:secret@127.0.0.1:1",
        "ca_certificate": write(directory.path(), "ca.pem", authority.pem()),
        "client_certificate": write(directory.path(), "client.pem", client.certificate),
        "client_key": write(directory.path(), "client.key", client.key),
    })
}

fn builder(nodes: &[&Value]) -> RedlockBuilder {
    serde_json::from_value(json!({ "nodes": nodes })).expect("readable files")
}

#[tokio::test]
async fn unusable_file_is_named_by_its_setting_and_path() {
    let directory = Directory::new();
    let other_key = Authority::new("theirs").sign(&HERE).key;
    let block = |label: &str| format!("-----BEGIN {label}-----\nc2VjcmV0\n-----END {label}-----\n");
    for (setting, text, field) in [
        ("ca_certificate", other_key.clone(), "ca_certificate"),
        ("client_certificate", other_key.clone(), "client_certificate"),
        ("client_certificate", block("CERTIFICATE"), "client_certificate"),
        ("client_key", block("ENCRYPTED PRIVATE KEY"), "client_key"),
        ("client_key", block("PRIVATE KEY"), "client_key"),
        // Either file can be the wrong one, so the error names both.
        ("client_key", other_key, "client_certificate"),
    ] {
        for reloads in [false, true] {
            let path = write(directory.path(), "wrong", &text);
            let mut node = node(&directory);
            node[setting] = path.clone().into();
            node["reload_certificates"] = reloads.into();
            let error = builder(&[&node]).connect_lazy().expect_err("an unusable file");
            let ConnectError::Settings(error) = error else { panic!("{error}") };
            assert_eq!((error.field(), error.value()), (field, &*node[field].to_string()));
            let shown = error.to_string();
            assert!(shown.contains(setting) && shown.contains(&path), "{shown}");
            assert!(text.lines().chain(["secret"]).all(|line| !shown.contains(line)), "{shown}");
        }
    }
}

#[test]
fn file_that_only_some_nodes_reload_gives_one_warning() {
    let (ours, theirs) = (Directory::new(), Directory::new());
    let (once, unrelated) = (node(&ours), node(&theirs));
    let mut reloading = once.clone();
    reloading["reload_certificates"] = true.into();

    let findings = builder(&[&once, &unrelated, &once, &reloading]).findings();
    let [finding] = &findings[..] else { panic!("{findings:?}") };
    assert!(finding.what().contains("by node 4, but not by nodes 1, 3"), "{finding}");
    assert!(finding.what().contains("client.pem") && !finding.what().contains("secret"), "{finding}");
    assert!(finding.advice().contains("reload_certificates = true on every node"), "{finding:?}");

    for healthy in [[&once, &once], [&reloading, &reloading], [&reloading, &unrelated]] {
        assert_eq!(builder(&healthy).findings(), []);
    }
}
