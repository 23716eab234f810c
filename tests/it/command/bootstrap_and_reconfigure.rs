//! `redlock bootstrap` and `reconfigure`.

use harness::Cluster;

use super::{TTL, run};

#[tokio::test]
async fn operator_changes_how_fenced_locks_work_without_writing_a_program() {
    let mut cluster = Cluster::start(3).await;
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

    let file = cluster.servers[0].directory().join("redlock.toml");
    let settings = std::fs::read_to_string(&file).expect("written by the first command");
    std::fs::write(&file, settings.replace(TTL, "10s")).expect("a file");
    let (code, _, error) = run(&cluster, &["bootstrap", "--yes"]).await;
    assert!(code == 125 && error.contains("reconfigure"), "the servers know another max_ttl: {code} {error}");
    assert_eq!(run(&cluster, &["reconfigure", "--yes"]).await.0, 0);
    assert_eq!(run(&cluster, &["bootstrap", "--yes"]).await.0, 0);
}
