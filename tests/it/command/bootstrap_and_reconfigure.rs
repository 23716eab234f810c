//! `redlock bootstrap` and `reconfigure`.

use super::{TTL, awaited_servers, run, settings_file};

#[tokio::test]
async fn operator_changes_how_fenced_locks_work_without_writing_a_program() {
    let mut cluster = awaited_servers(3).await;
    cluster.servers[2].kill();
    let fenced = ["run", "job", "--fenced", "--nonblock", "--", "true"];
    let (code, _, error) = run(&cluster, &fenced).await;
    assert_eq!(code, 125, "a new namespace needs all servers: {error}");
    for change in ["bootstrap", "reconfigure"] {
        let (code, _, error) = run(&cluster, &[change]).await;
        assert!(code == 125 && error.contains("--yes"), "{error}");
    }
    let (code, output, error) = run(&cluster, &["bootstrap", "--yes"]).await;
    assert!(code == 0 && output.contains(&cluster.addresses()[0]), "{output}{error}");
    assert_eq!(run(&cluster, &fenced).await.0, 0);

    let file = settings_file(&cluster);
    let settings = std::fs::read_to_string(&file).expect("a file");
    std::fs::write(&file, settings.replace(TTL, "10s")).expect("a file");
    let (code, _, error) = run(&cluster, &["bootstrap", "--yes"]).await;
    assert!(code == 125 && error.contains("reconfigure"), "the servers know another max_ttl: {code} {error}");
    assert_eq!(run(&cluster, &["reconfigure", "--yes"]).await.0, 0);
    assert_eq!(run(&cluster, &["bootstrap", "--yes"]).await.0, 0);
}

#[tokio::test]
async fn reconfigure_shows_what_changes_before_it_asks() {
    let mut cluster = awaited_servers(3).await;
    let addresses = cluster.addresses();
    let nodes = addresses.join(", ");
    let (_, unused, _) = run(&cluster, &["reconfigure"]).await;
    assert_eq!(unused.matches("has no settings").count(), 3, "{unused}");
    assert_eq!(run(&cluster, &["bootstrap", "--yes"]).await.0, 0);
    let (code, same, _) = run(&cluster, &["reconfigure", "--yes"]).await;
    assert!(code == 0 && same.contains("nothing changes. "), "{same}");

    cluster.servers[2].kill();
    let (_, partial, _) = run(&cluster, &["reconfigure"]).await;
    assert!(partial.contains(&format!("{}: cannot be read", addresses[2])), "{partial}");
    assert!(partial.contains("nothing changes on the servers that were read"), "{partial}");

    let file = settings_file(&cluster);
    let settings = std::fs::read_to_string(&file).expect("a file");
    std::fs::write(&file, settings.replace(TTL, "17s")).expect("a file");
    for (arguments, expected) in [(&["reconfigure"][..], 125), (&["reconfigure", "--yes"], 0)] {
        let (code, said, _) = run(&cluster, arguments).await;
        assert!(code == expected && !said.contains("nothing changes"), "{code}: {said}");
        assert!(said.contains(&format!("new settings: {nodes}, with a max_ttl of 17s")), "{said}");
        assert_eq!(
            said.matches(&format!("has stored {nodes}, with a max_ttl of {TTL}")).count(),
            2,
            "{said}"
        );
        assert_eq!(said.contains("check that somebody leads"), code == 0, "{said}");
    }
}
