//! Asks a server and waits for its replies, on a connection that carries no locks yet.

use std::io::{self, ErrorKind};
use std::num::ParseIntError;

use redis::{Pipeline, PushKind, Value as Wire};

use super::connection::{BadReply, Connection, Limits, MALFORMED, is_message};
use crate::config::login::LoginError;
use crate::node::redis::messages::channel_of_array;
use crate::node::redis::progress::Step;
use crate::node::redis::timeouts::{TimedOut, Timeouts};

/// Why an attempt to connect failed. The strings are for users, and never contain a password: pass text
/// from a server through `Target::printable` where it enters one.
#[derive(Debug)]
pub(crate) enum HandshakeError {
    /// The server does not know `HELLO`, or lacks a part of RESP3.
    Resp3Missing,
    /// The server closed the connection instead of replying.
    Closed(String),
    /// The user, the password or the database is not accepted, the password cannot be read, or the user lacks
    /// an ACL permission for the discovery. This says nothing about the health of the server, which other
    /// clients may be using.
    LoginRejected(String),
    Because(String),
}

impl HandshakeError {
    pub(crate) fn reason(&self) -> &str {
        match self {
            HandshakeError::Resp3Missing => "does not know HELLO",
            HandshakeError::Closed(reason)
            | HandshakeError::LoginRejected(reason)
            | HandshakeError::Because(reason) => reason,
        }
    }

    pub(crate) fn is_login_rejected(&self) -> bool {
        matches!(self, HandshakeError::LoginRejected(_))
    }

    /// Rewrites the reason. A rejected login stays one.
    pub(crate) fn map_reason(self, rewrite: impl FnOnce(&str) -> String) -> Self {
        match self {
            HandshakeError::LoginRejected(reason) => HandshakeError::LoginRejected(rewrite(&reason)),
            other => HandshakeError::Because(rewrite(other.reason())),
        }
    }
}

impl From<LoginError> for HandshakeError {
    fn from(error: LoginError) -> Self {
        match error {
            LoginError::Failed(reason) => HandshakeError::LoginRejected(reason),
            LoginError::TimedOut(reason) => HandshakeError::Because(reason),
        }
    }
}

// Not for every error: those of the crate `redis` quote the reply, which can repeat the password.
impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        HandshakeError::Because(error.to_string())
    }
}

impl From<ParseIntError> for HandshakeError {
    fn from(error: ParseIntError) -> Self {
        HandshakeError::Because(error.to_string())
    }
}

impl From<TimedOut> for HandshakeError {
    fn from(TimedOut(reason): TimedOut) -> Self {
        HandshakeError::Because(reason)
    }
}

impl From<BadReply> for HandshakeError {
    fn from(BadReply(reason): BadReply) -> Self {
        HandshakeError::Because(reason.to_owned())
    }
}

/// Sends the questions and waits for all replies. Ignores notifications and changes of watched keys: after
/// the handshake, every waiter of this client asks again, and every watched key is read again. Other clients
/// ask by themselves at least once per second.
pub(crate) async fn ask(
    connection: &mut Connection,
    questions: &Pipeline,
    replies: &mut Vec<Wire>,
    timeouts: Timeouts,
) -> Result<(), HandshakeError> {
    connection.outgoing().extend(questions.get_packed_pipeline());
    timeouts.step(Step::Reply, receive(connection, questions.len(), replies)).await?
}

/// Waits until there are `count` replies. A further one is an error.
pub(super) async fn receive(
    connection: &mut Connection,
    count: usize,
    replies: &mut Vec<Wire>,
) -> Result<(), HandshakeError> {
    loop {
        match connection.next_reply()? {
            None if replies.len() == count => return Ok(()),
            None => exchange(connection).await?,
            // In RESP3, the reply to `SUBSCRIBE` is a message.
            Some(Wire::Push { kind: PushKind::Subscribe, .. }) => replies.push(Wire::Okay),
            Some(Wire::Push { .. }) => {}
            Some(reply) if channel_of_array(&reply).is_some() => return Err(HandshakeError::Resp3Missing),
            Some(_) if replies.len() == count => return Err(MALFORMED.into()),
            Some(reply) => replies.push(reply),
        }
    }
}

/// Returns the reply to `CLUSTER SLOTS`, without parsing it. After an error, the connection must be closed.
pub(crate) async fn ask_for_slots(
    connection: &mut Connection,
    timeouts: Timeouts,
) -> Result<Vec<u8>, HandshakeError> {
    connection.outgoing().extend(redis::cmd("CLUSTER").arg("SLOTS").get_packed_command());
    connection.set_limits(&Limits::SLOT_MAP);
    let reply = async {
        loop {
            match connection.next_unparsed()? {
                None => exchange(connection).await?,
                Some(bytes) if is_message(&bytes) => {}
                Some(reply) => return Ok::<_, HandshakeError>(reply),
            }
        }
    };
    let reply = timeouts.step(Step::Reply, reply).await??;
    connection.set_limits(&Limits::USUAL);
    // The next `exchange` requires that nothing is left to read.
    receive(connection, 0, &mut Vec::new()).await?;
    Ok(reply)
}

async fn exchange(connection: &mut Connection) -> Result<(), HandshakeError> {
    connection.exchange().await.map_err(|error| match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
            HandshakeError::Closed(error.to_string())
        }
        // Only rustls gives this. With TLS 1.3, a server refuses a client certificate after the handshake.
        ErrorKind::InvalidData => HandshakeError::Because(format!("TLS: {error}")),
        _ => error.into(),
    })
}
