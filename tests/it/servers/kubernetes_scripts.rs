//! The scripts `restart-servers` and `rotate-password` of `deploy/redis-cluster`, with a fake `kubectl`.

use std::process::{Command, Output};

use harness::process::Directory;
use harness::shipped::FOLDER;

use crate::repository::tidy::{read, root};

const PODS: [&str; 3] = ["redlock-1-0", "redlock-2-0", "redlock-3-0"];
const STEPS: [&str; 3] = ["add", "switch", "finish"];
const OLD: &str = "b2xk";

/// The files of `fake/kubectl`, which describes them.
struct Kubernetes(Directory);

impl Kubernetes {
    fn new() -> Self {
        let kubernetes = Kubernetes(Directory::new());
        for file in PODS.into_iter().chain(["secret"]) {
            kubernetes.write(file, &format!(":{OLD}:"));
        }
        for file in ["calls", "terminating"] {
            kubernetes.write(file, "");
        }
        kubernetes.write("context", "staging");
        kubernetes.write("namespace", "locks");
        kubernetes.write("ready", "True True True");
        kubernetes
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::write(self.0.path().join(file), text).expect("a file");
    }

    fn read(&self, file: &str) -> String {
        read(self.0.path().join(file))
    }

    /// Those of a pod, or of the Secret. Clients get the first one.
    fn passwords(&self, file: &str) -> Vec<String> {
        self.read(file).trim().split(':').skip(1).filter(|word| !word.is_empty()).map(str::to_owned).collect()
    }

    fn script(&self, name: &str) -> Command {
        let path = std::env::var("PATH").expect("a PATH");
        let mut command = Command::new(format!("{FOLDER}/{name}"));
        command.env("PATH", format!("{}/tests/it/servers/fake:{path}", root().display()));
        // Even if the fake is not executable, no call may reach a contributor's cluster.
        command.env("KUBECONFIG", "/dev/null").env_remove("KUBERNETES_SERVICE_HOST");
        command.current_dir(self.0.path());
        command
    }

    fn rotate(&self, step: &str) -> Output {
        self.script("rotate-password").arg(step).output().expect("the script runs")
    }

    fn complete(&self, step: &str) {
        let output = self.rotate(step);
        assert!(output.status.success(), "{step}: {output:?}");
    }

    fn interrupt(&self, step: &str, failing_call: &str) {
        let output = self.script("rotate-password").arg(step).env("FAILING_CALL", failing_call).output();
        assert!(!output.expect("the script runs").status.success(), "{step} ignores {failing_call}");
    }

    fn assert_refused(&self, step: &str, remedy: &str) {
        let before = self.read("secret");
        self.write("calls", "");
        let output = self.rotate(step);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains(remedy), "{step}: {output:?}");
        assert_eq!(self.read("secret"), before);
        assert!(!self.read("calls").contains("delete"));
    }

    fn assert_servers_accept_only(&self, passwords: &[&str]) {
        for pod in PODS {
            assert_eq!(self.passwords(pod), passwords, "{pod}");
        }
    }

    fn deleted_pods(&self) -> Vec<String> {
        self.read("calls")
            .lines()
            .filter_map(|call| call.strip_prefix("delete pod "))
            .map(str::to_owned)
            .collect()
    }
}

#[test]
fn rotation_with_repeated_steps_locks_no_client_out() {
    let kubernetes = Kubernetes::new();
    // The second rotation begins with what the first one has left.
    for _ in 0..2 {
        let old = &kubernetes.passwords("secret")[0];
        kubernetes.complete("add");
        let new = &kubernetes.passwords("secret")[1];
        assert_ne!(old, new);
        for (step, of_clients, of_servers) in [
            ("add", old, &[old.as_str(), new][..]),
            ("switch", new, &[old, new]),
            ("switch", new, &[old, new]),
            ("finish", new, &[new]),
            ("finish", new, &[new]),
        ] {
            kubernetes.complete(step);
            assert_eq!(&kubernetes.passwords("secret")[0], of_clients, "{step}");
            kubernetes.assert_servers_accept_only(of_servers);
        }
        assert!(!kubernetes.read("calls").contains(new), "a password in a command line");
    }
}

#[test]
fn extra_lengthy_interrupted_rotation_continues_with_the_same_step() {
    for failing_call in ["get secret", "patch secret", "delete pod redlock-3-0", "wait --for=create"] {
        let kubernetes = Kubernetes::new();
        kubernetes.interrupt("add", failing_call);
        kubernetes.assert_refused("switch", "run 'add'");
        kubernetes.complete("add");
        kubernetes.complete("switch");
        let new = &kubernetes.passwords("secret")[0];
        kubernetes.assert_servers_accept_only(&[OLD, new]);
        kubernetes.interrupt("finish", failing_call);
        kubernetes.complete("finish");
        kubernetes.assert_servers_accept_only(&[new]);
    }
}

#[test]
fn rotation_out_of_order_is_refused() {
    let kubernetes = Kubernetes::new();
    kubernetes.assert_refused("--help", "usage");
    kubernetes.complete("add");
    kubernetes.assert_refused("finish", "run 'switch'");
    kubernetes.complete("switch");
    kubernetes.assert_refused("add", "run 'finish'");
    kubernetes.complete("finish");
    kubernetes.assert_refused("switch", "run 'add'");
}

/// Clients may use that password.
#[test]
fn rotation_keeps_a_second_password_that_was_set_by_hand() {
    let kubernetes = Kubernetes::new();
    kubernetes.write("secret", &format!(":{OLD}:bmV3"));
    for step in STEPS {
        kubernetes.assert_refused(step, "when no client uses it");
    }
}

#[test]
fn restart_beside_a_missing_server_deletes_no_pod() {
    for (failing_call, terminating) in [("wait --for=condition=Ready", ""), ("", "2026-01-01T00:00:00Z")] {
        let kubernetes = Kubernetes::new();
        kubernetes.write("terminating", terminating);
        let output = kubernetes.script("restart-servers").env("FAILING_CALL", failing_call).output();
        assert!(!output.expect("the script runs").status.success());
        assert!(!kubernetes.read("calls").contains("delete"));
    }
}

/// A pod has no context, but it has a namespace.
#[test]
fn scripts_after_a_switch_keep_their_context_and_namespace() {
    for (script, step) in [("rotate-password", Some("add")), ("restart-servers", None)] {
        for (context, switched) in [("staging", "context"), ("staging", "namespace"), ("", "")] {
            let kubernetes = Kubernetes::new();
            kubernetes.write("context", context);
            let output = kubernetes.script(script).args(step).env("SWITCHED", switched).output();
            let output = output.expect("the script runs");
            assert!(output.status.success(), "{script}: {output:?}");
            assert_eq!(kubernetes.deleted_pods(), PODS);
            for target in kubernetes.read("targets").lines() {
                assert_eq!(target, format!("{context}/locks"), "{script}");
            }
        }
    }
}

#[test]
fn restart_after_a_crash_of_an_earlier_server_stops() {
    for last in [1, 2] {
        let kubernetes = Kubernetes::new();
        let output = kubernetes.script("restart-servers").env("CRASH_DURING", PODS[last]).output();
        let output = output.expect("the script runs");
        assert_eq!(kubernetes.deleted_pods(), PODS[..=last]);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains("no longer ready"), "{output:?}");
    }
}
