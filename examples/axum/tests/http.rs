//! Runs the service as a process, and sends HTTP requests to it. The nodes are simulated, or three Redis servers.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Barrier, Mutex};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use harness::blocking::Servers;

/// The servers keep all data in a restart, so they can vote at once.
const TRUSTED: &str = "?appendfsync_always=true";

/// The timeout of each step.
const PATIENCE: Duration = Duration::from_secs(25);

/// The pause between two checks of a condition.
const PAUSE: Duration = Duration::from_millis(10);

#[test]
fn charges_of_one_user_are_serial_and_of_others_parallel() {
    let service = Service::on_memory();
    let first = service.charge("alice", "amount=5&takes_ms=6000");
    service.wait_for(r#"charging "alice""#);

    service.charge("alice", "amount=7").answer().assert_refused(409);
    service.charge("bob", "amount=2&takes_ms=0").answer().assert_says(200, r#"{"user":"bob","total":2}"#);
    first.answer().assert_says(200, r#"{"user":"alice","total":5}"#);

    assert_eq!(service.wait_for("charged"), r#"charged "bob""#, "alice was not in work any more");
    service.charge("alice", "amount=1&takes_ms=0").answer().assert_says(200, r#"{"user":"alice","total":6}"#);
}

#[test]
fn two_instances_charge_one_user_one_at_a_time() {
    let servers = Servers::start_on_disk(3);
    let (here, there) = (Service::on(&servers, &[]), Service::on(&servers, &[]));
    let first = here.charge("alice", "takes_ms=6000");
    here.wait_for(r#"charging "alice""#);

    there.charge("alice", "takes_ms=0").answer().assert_refused(409);
    there.charge("bob", "takes_ms=0").answer().assert_status(200);
    first.answer().assert_status(200);
    there.charge("alice", "takes_ms=0").answer().assert_status(200);
}

#[test]
fn simultaneous_charges_lose_no_update() {
    const CLIENTS: u64 = 8;
    let service = Service::on_memory();
    let together = Barrier::new(CLIENTS as usize);
    let client = |amount| {
        together.wait();
        service.charge_until_accepted("alice", &format!("amount={amount}&takes_ms=200"))
    };
    let client = &client;

    let refusals: usize = thread::scope(|scope| {
        let clients: Vec<_> = (1..=CLIENTS).map(|amount| scope.spawn(move || client(amount))).collect();
        clients.into_iter().map(|client| client.join().expect("a client that was charged")).sum()
    });

    let total = (1..=CLIENTS).sum::<u64>();
    service.get("/users/alice").answer().assert_says(200, &format!(r#"{{"user":"alice","total":{total}}}"#));
    assert!(refusals > 0, "they never met, so this has shown nothing");
}

#[test]
fn client_that_disconnects_is_charged_to_the_end() {
    a_client_disconnects(&Service::on_memory());
}

#[test]
fn client_that_disconnects_is_charged_to_the_end_on_servers() {
    let servers = Servers::start_on_disk(3);
    a_client_disconnects(&Service::on(&servers, &[("REDLOCK_TTL", "100s"), ("REDLOCK_MAX_TTL", "100s")]));
}

/// On the servers, the ttl is longer than the timeout of the next charge. So the first charge must release its lock.
fn a_client_disconnects(service: &Service) {
    let first = service.charge("alice", "amount=5&takes_ms=5000");
    service.wait_for(r#"charging "alice""#);
    service.charge("alice", "amount=7").answer().assert_refused(409);

    drop(first);
    service.charge_until_accepted("alice", "amount=3&takes_ms=0");

    service.get("/users/alice").answer().assert_says(200, r#"{"user":"alice","total":8}"#);
}

#[test]
fn stopped_service_finishes_the_charge_of_a_disconnected_client() {
    let mut service = Service::on_memory();
    let first = service.charge("alice", "takes_ms=3000");
    service.wait_for(r#"charging "alice""#);
    drop(first);

    service.terminate();
    service.wait_for(r#"charged "alice""#);
    assert_eq!(service.wait().code(), Some(0));
}

#[test]
fn stopped_service_finishes_its_work_and_leaves_no_key() {
    let servers = Servers::start_on_disk(3);
    let mut service = Service::on(&servers, &[("REDLOCK_TTL", "60s")]);
    let in_work = service.charge("alice", "amount=5&takes_ms=5000");
    service.wait_for(r#"charging "alice""#);
    let locked = servers.count_keys("redlock:*").iter().filter(|keys| **keys == 1).count();
    assert!(locked >= 2, "the lock of alice is on {locked} servers, and a majority of 3 is 2");

    service.terminate();
    assert_eq!(service.next_line(), "stopping", "alice was not in work any more");
    in_work.answer().assert_says(200, r#"{"user":"alice","total":5}"#);

    let ended = service.wait();
    assert_eq!(ended.code(), Some(0), "{ended}");
    assert_eq!(servers.count_keys("redlock:*"), [0, 0, 0], "keys that would stand for up to a minute");
}

#[test]
fn work_beyond_the_drain_time_is_aborted_and_keeps_its_lock() {
    let servers = Servers::start_on_disk(3);
    let mut service = Service::on(&servers, &[("REDLOCK_TTL", "60s"), ("DRAIN_MS", "100")]);
    let _in_work = service.charge("alice", "amount=5&takes_ms=20000");
    service.wait_for(r#"charging "alice""#);

    service.terminate();
    assert_eq!(service.next_line(), "stopping");
    assert_eq!(service.next_line(), "stopped in the middle of redlock:users/alice");

    let ended = service.wait();
    assert_eq!(ended.code(), Some(1), "{ended}");
    let locked = servers.count_keys("redlock:*").iter().filter(|keys| **keys == 1).count();
    assert!(locked >= 2, "the charge can still be in flight, but its lock is on {locked} servers");
}

#[test]
fn request_before_nodes_can_vote_says_when_to_retry() {
    let servers = Servers::start_new(3, &[]);
    let nodes = servers.nodes();
    let service = Service::start(command().env("REDLOCK_NODES", &*nodes));
    let answer = service.charge("alice", "amount=5&takes_ms=0").answer();
    answer.assert_refused(503);
    let seconds: u32 = answer.header("Retry-After").and_then(|text| text.parse().ok()).expect("seconds");
    assert!((1..=11).contains(&seconds), "{answer:?}");
}

#[test]
fn request_without_a_majority_says_when_to_retry() {
    let mut servers = Servers::start_on_disk(3);
    let service = Service::on(&servers, &[]);
    service.charge("alice", "amount=5&takes_ms=0").answer().assert_status(200);
    service.get("/health").answer().assert_status(200);

    servers.kill(0);
    service.charge("alice", "amount=1&takes_ms=0").answer().assert_says(200, r#"{"user":"alice","total":6}"#);
    service.get("/health").answer().assert_status(200);

    servers.kill(2);
    service.charge("alice", "amount=7&takes_ms=0").answer().assert_refused(503);
    service.get("/health").answer().assert_refused(503);
    service.get("/users/alice").answer().assert_says(200, r#"{"user":"alice","total":6}"#);
}

#[test]
fn charge_that_loses_its_lock_fails() {
    // With several servers, the holder could restore one key before the next is deleted.
    let servers = Servers::start_on_disk(1);
    let service = Service::on(&servers, &[("REDLOCK_TTL", "3s")]);
    let first = service.charge("alice", "amount=5&takes_ms=20000");
    service.wait_for(r#"charging "alice""#);

    servers.delete_locks();

    let answer = first.answer();
    answer.assert_status(500);
    assert!(answer.body.contains("lock was lost"), "{answer:?}");
    assert_eq!(answer.header("Retry-After"), None, "nobody should charge twice unasked");
    service.charge("alice", "amount=3&takes_ms=0").answer().assert_says(200, r#"{"user":"alice","total":3}"#);
}

/// The limit is 30 s, so this charge would finish within the margin.
#[test]
fn extra_lengthy_hung_charge_is_cancelled_a_margin_before_its_lock_ends() {
    let service = Service::on_memory();
    let hung = service.charge("alice", "amount=5&takes_ms=30700");
    hung.0.set_read_timeout(Some(Duration::from_secs(30) + PATIENCE)).expect("a timeout above zero");
    hung.answer().assert_status(500);

    service.charge_until_accepted("alice", "amount=3&takes_ms=0");
    service.get("/users/alice").answer().assert_says(200, r#"{"user":"alice","total":3}"#);
}

/// The service process. It is killed when this value is dropped.
struct Service {
    process: Child,
    address: String,
    lines: Mutex<Receiver<String>>,
}

impl Service {
    fn on_memory() -> Self {
        let service = Self::start(&mut command());
        service.wait_for("nodes in memory");
        service
    }

    fn on(servers: &Servers, settings: &[(&str, &str)]) -> Self {
        Self::start(
            command().env("REDLOCK_NODES", servers.nodes_with(TRUSTED)).envs(settings.iter().copied()),
        )
    }

    fn start(command: &mut Command) -> Self {
        let mut process = command.stdout(Stdio::piped()).spawn().expect("the binary runs");
        let lines = Mutex::new(lines_of(process.stdout.take().expect("a pipe")));
        let mut service = Service { process, address: String::new(), lines };
        let first = service.next_line();
        service.address = first.strip_prefix("listening on http://").expect("the address").to_owned();
        service
    }

    fn next_line(&self) -> String {
        let lines = self.lines.lock().expect("a test that has not failed");
        lines.recv_timeout(PATIENCE).expect("another line of the service")
    }

    /// The next line that contains `words`.
    fn wait_for(&self, words: &str) -> String {
        loop {
            let line = self.next_line();
            if line.contains(words) {
                return line;
            }
        }
    }

    fn terminate(&self) {
        let kill = format!("kill -TERM {}", self.process.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().expect("a shell").success());
    }

    /// Waits until the service ends by itself.
    fn wait(&mut self) -> ExitStatus {
        let lines = self.lines.lock().expect("a test that has not failed");
        let ended = loop {
            if let Err(error) = lines.recv_timeout(PATIENCE) {
                break error;
            }
        };
        assert_eq!(ended, RecvTimeoutError::Disconnected, "the service goes on");
        self.process.wait().expect("a child")
    }

    fn charge(&self, user: &str, query: &str) -> Asked {
        self.ask(&format!("POST /users/{user}/charge?{query}"))
    }

    /// Tries again while another charge is in progress, and returns the number of refusals. Ignores `Retry-After`, to
    /// save time.
    fn charge_until_accepted(&self, user: &str, query: &str) -> usize {
        let began = Instant::now();
        let mut refusals = 0;
        while began.elapsed() < PATIENCE {
            let answer = self.charge(user, query).answer();
            if answer.status == 200 {
                return refusals;
            }
            answer.assert_refused(409);
            refusals += 1;
            sleep(PAUSE);
        }
        panic!("{user} was refused {refusals} times");
    }

    fn get(&self, path: &str) -> Asked {
        self.ask(&format!("GET {path}"))
    }

    fn ask(&self, what: &str) -> Asked {
        let mut stream = TcpStream::connect(&self.address).expect("a service that listens");
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout above zero");
        let request =
            format!("{what} HTTP/1.1\r\nHost: test\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
        stream.write_all(request.as_bytes()).expect("a service that reads");
        Asked(stream)
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlock-example-axum"));
    let variables = ["NODES", "NAMESPACE", "HOLDER", "TTL", "ACQUIRE_TIMEOUT"];
    variables.iter().for_each(|variable| _ = command.env_remove(format!("REDLOCK_{variable}")));
    command.env_remove("LISTEN_ON").env_remove("DRAIN_MS");
    command
}

/// Reads lines on another thread, so that waiting for a line can time out.
fn lines_of(pipe: ChildStdout) -> Receiver<String> {
    let (tell, told) = channel();
    thread::spawn(move || {
        for line in BufReader::new(pipe).lines().map_while(Result::ok) {
            let _ = tell.send(line); // fails if the test has ended
        }
    });
    told
}

/// A request without a response yet. Dropping it disconnects the client.
struct Asked(TcpStream);

impl Asked {
    fn answer(mut self) -> Answer {
        let mut text = String::new();
        self.0.read_to_string(&mut text).expect("an answer in time");
        let (head, body) = text.split_once("\r\n\r\n").expect("a head and a body");
        let (first, headers) = head.split_once("\r\n").expect("headers");
        let status = first.split(' ').nth(1).and_then(|status| status.parse().ok());
        let headers = headers.lines().filter_map(|line| line.split_once(": "));
        Answer {
            status: status.expect("a status"),
            headers: headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            body: body.to_owned(),
        }
    }
}

#[derive(Debug)]
struct Answer {
    status: u16,
    headers: Vec<(String, String)>,
    body: String,
}

impl Answer {
    fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(other, _)| other.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_str())
    }

    #[track_caller]
    fn assert_status(&self, status: u16) {
        assert_eq!(self.status, status, "{self:?}");
    }

    #[track_caller]
    fn assert_says(&self, status: u16, body: &str) {
        self.assert_status(status);
        assert_eq!(self.body, body);
    }

    /// Checks that the request was refused, and that `Retry-After` is set.
    #[track_caller]
    fn assert_refused(&self, status: u16) {
        self.assert_status(status);
        let seconds = self.header("Retry-After").and_then(|seconds| seconds.parse::<u32>().ok());
        assert!(seconds.is_some_and(|seconds| seconds >= 1), "{self:?}");
    }
}
