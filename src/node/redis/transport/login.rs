//! Logs in on a new connection, with RESP3 if the server has it.

use redis::{Pipeline, ServerError, Value as Wire};

use super::connection::Connection;
use super::dial::{Route, open};
use super::questions::{HandshakeError, receive};
use crate::node::redis::address::target::Target;
use crate::node::redis::codec::errors::is_unknown_command;
use crate::node::redis::context::NodeContext;
use crate::node::redis::info::Info;
use crate::node::redis::progress::Step;
use crate::node::redis::timeouts::Timeouts;
use crate::protocol::voter::facts::Replication;

/// twemproxy closes the connection at an unknown command. The client does not try it with fewer commands: it
/// would hide restarts, and can move keys to another server.
const CLOSED: &str = "closed the connection in the handshake: check that the server runs, and whether it needs \
                      TLS (rediss://); behind a proxy such as twemproxy, use the address of the Redis server";

/// How the rejections of a login begin that have only the code `ERR`, in lower case. The last three come
/// from other servers and proxies.
const REJECTIONS: [&str; 5] = [
    "db index is out of range",
    "select is not allowed",
    "only 0th database is supported",
    "invalid password",
    "invalid username-password",
];

/// Connects to a Sentinel or a member of a cluster, and logs in. The connection may use RESP2.
pub(crate) async fn connect_to(target: &Target, timeouts: Timeouts) -> Result<Connection, HandshakeError> {
    let target = &*target.with_current_login(timeouts.hard_limit()).await?;
    Ok(negotiate(target, timeouts, |_| Pipeline::new()).await?.connection)
}

/// Returns whether the server replies to a script on a new connection, even with an error.
///
/// `CLIENT PAUSE WRITE` answers the login, but holds back scripts. A forbidden command is refused at once, so
/// this sends both forms.
pub(crate) async fn probe(node: &NodeContext, server: &Target) -> bool {
    let mut scripts = Pipeline::new();
    scripts.cmd("EVAL").arg("").arg(0);
    scripts.cmd("EVALSHA").arg(redis::Script::new("").get_hash()).arg(0);
    ask_once(node, server, &scripts).await.is_some()
}

/// Returns the replication state of the server that a new connection reaches.
pub(crate) async fn info_on_new_connection(node: &NodeContext, server: &Target) -> Option<Replication> {
    let replies = ask_once(node, server, Pipeline::new().cmd("INFO").arg("replication")).await?;
    Some(Info::of(replies.first()?).replication())
}

/// Sends the questions on a new connection, and closes it.
async fn ask_once(node: &NodeContext, server: &Target, questions: &Pipeline) -> Option<Vec<Wire>> {
    let timeouts = node.timeouts;
    let target = node.wait_for_login(server.with_current_login(timeouts.hard_limit())).await.ok()?;
    Some(negotiate(&target, timeouts, |_| questions.clone()).await.ok()?.replies)
}

/// A connection after the login.
pub(super) struct LoggedIn {
    pub(super) connection: Connection,
    pub(super) route: Option<Route>,
    /// The reply to `HELLO`, or `None` in RESP2.
    pub(super) hello: Option<Wire>,
    /// The replies to the questions that were sent with the login.
    pub(super) replies: Vec<Wire>,
}

/// Connects and logs in, with RESP3 if possible. `questions` is told whether the connection has RESP3. They
/// also run if the login fails, so they must change no data.
pub(super) async fn negotiate(
    target: &Target,
    timeouts: Timeouts,
    questions: impl Fn(bool) -> Pipeline,
) -> Result<LoggedIn, HandshakeError> {
    match log_in(target, timeouts, true, &questions(true)).await {
        Err(HandshakeError::Resp3Missing) => log_in(target, timeouts, false, &questions(false)).await,
        logged_in => logged_in,
    }
}

async fn log_in(
    target: &Target,
    timeouts: Timeouts,
    says_hello: bool,
    more: &Pipeline,
) -> Result<LoggedIn, HandshakeError> {
    let ((mut connection, route), login) = (open(target, timeouts).await?, target.info().redis_settings());
    let mut questions = Pipeline::new();
    if says_hello {
        let hello = questions.cmd("HELLO").arg(3);
        if let Some(password) = login.password() {
            hello.arg("AUTH").arg(login.username().unwrap_or("default")).arg(password);
        }
    } else if let Some(password) = login.password() {
        questions.cmd("AUTH").arg(login.username()).arg(password);
    }
    if login.db() != 0 {
        questions.cmd("SELECT").arg(login.db());
    }
    let needed = questions.len();
    // Shown in the server's list of clients. Older servers refuse these commands, which does no harm.
    questions.cmd("CLIENT").arg(&["SETINFO", "LIB-NAME", env!("CARGO_PKG_NAME")]);
    questions.cmd("CLIENT").arg(&["SETINFO", "LIB-VER", env!("CARGO_PKG_VERSION")]);
    let mut replies = Vec::new();
    connection.outgoing().extend([&questions, more].into_iter().flat_map(Pipeline::get_packed_pipeline));
    let count = questions.len() + more.len();
    target.progress().set(Step::Login);
    let asked = timeouts.step(Step::Login, receive(&mut connection, count, &mut replies)).await;
    for (index, reply) in replies.iter().take(needed).enumerate() {
        if let Wire::ServerError(error) = reply {
            return Err(not_logged_in(error, says_hello && index == 0, target));
        }
    }
    // Check this after the replies: a server with too many clients sends an error, and then closes the
    // connection.
    match asked? {
        Err(HandshakeError::Closed(_)) => return Err(HandshakeError::Because(CLOSED.to_owned())),
        asked => asked?,
    }
    target.progress().set(Step::Reply);
    let others = replies.split_off(questions.len());
    Ok(LoggedIn { connection, route, hello: says_hello.then(|| replies.swap_remove(0)), replies: others })
}

fn not_logged_in(error: &ServerError, is_hello: bool, target: &Target) -> HandshakeError {
    // For an unknown command, the server repeats the first part of the arguments, which can end within the
    // password. `printable` hides only the whole password.
    let details = error.details().unwrap_or_default().split(", with args").next().unwrap_or_default();
    let reply = target.printable(&format!("{} {details}", error.code()));
    let has_password = target.info().redis_settings().password().is_some();
    match error.code() {
        // The proxy of Envoy accepts nothing before `AUTH`, not even a `HELLO` with the password.
        "NOAUTH" if is_hello && has_password => HandshakeError::Resp3Missing,
        "NOAUTH" | "WRONGPASS" => HandshakeError::LoginRejected(target.explain_rejection()),
        // Other errors can be temporary, and must not leave the client without notifications.
        code if is_hello
            && (code == "NOPROTO"
                || is_unknown_command(error)
                || details.to_ascii_uppercase().contains("HELLO")) =>
        {
            HandshakeError::Resp3Missing
        }
        _ if details.starts_with("max number of clients") => HandshakeError::Because(format!(
            "{reply}: raise maxclients on the server, or close other connections"
        )),
        // Protected mode, and a user who may not select the database.
        "DENIED" | "NOPERM" => HandshakeError::LoginRejected(reply),
        _ if REJECTIONS.iter().any(|start| details.to_ascii_lowercase().starts_with(start)) => {
            HandshakeError::LoginRejected(reply)
        }
        _ => HandshakeError::Because(reply),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_for(reply: &str, says_hello: bool) -> HandshakeError {
        let Ok(Wire::ServerError(error)) = redis::parse_redis_value(reply.as_bytes()) else {
            panic!("{reply:?} is no error")
        };
        let target = Target::all(&["redis://app:the%20secret@a".into()]).expect("an address").remove(0);
        not_logged_in(&error, says_hello, &target)
    }

    fn failure(reply: &str, says_hello: bool) -> String {
        match error_for(reply, says_hello) {
            HandshakeError::Resp3Missing => "RESP3 is missing".to_owned(),
            error => error.reason().to_owned(),
        }
    }

    #[test]
    fn server_without_hello_is_asked_in_the_older_protocol() {
        for reply in [
            "-ERR unknown command `HELLO`, with args beginning with: `3`, `AUTH`, `app`, `secret`, \r\n",
            "-ERR unknown command 'hello', with args beginning with: '3' 'AUTH' 'app' 'secret'\r\n",
            "-NOPROTO unsupported protocol version\r\n",
            "-NOAUTH Authentication required.\r\n",
            "-unsupported command 'hello'\r\n",
            "-ERR command 'HELLO' is not allowed\r\n",
        ] {
            assert_eq!(failure(reply, true), "RESP3 is missing", "{reply:?}");
        }
    }

    #[test]
    fn only_a_lasting_error_is_a_rejected_login() {
        for (reply, is_rejected) in [
            ("-DENIED Redis is running in protected mode\r\n", true),
            ("-ERR SELECT is not allowed in cluster mode\r\n", true),
            ("-ERR invalid password\r\n", true),
            ("-ERR Invalid password\r\n", true),
            ("-ERR Only 0th database is supported! Selected DB: 1\r\n", true),
            ("-ERR max number of clients reached\r\n", false),
            ("-LOADING Redis is loading the dataset in memory\r\n", false),
            ("-BUSY Redis is busy running a script\r\n", false),
            ("-ERR no upstream host\r\n", false),
        ] {
            assert_eq!(error_for(reply, false).is_login_rejected(), is_rejected, "{reply:?}");
        }
    }

    #[test]
    fn server_error_does_not_show_the_password() {
        let reply = "-ERR unknown command 'AUTH', with args beginning with: 'app' 'secret'\r\n";
        assert_eq!(failure(reply, false), "ERR unknown command 'AUTH'");
        for reply in ["-ERR for app: the secret\x1b[2J\r\n", "-the secret\x1b[2J\r\n"] {
            let shown = failure(reply, true);
            assert!(shown.ends_with("***\\u{1b}[2J"), "{shown}");
        }
        let reply = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
        assert!(failure(reply, true).starts_with("wrong user name or password"));
    }
}
