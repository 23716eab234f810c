//! Why a connection has ended.

use super::silence::Silence;
use super::transport::connection::BadReply;
use crate::protocol::voter::messages::Departure;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    /// The peer or the network has ended it.
    Lost,
    /// The server did not reply.
    Silent(Silence),
    /// Proxies such as Envoy answer `NOAUTH` when the token of a login expires, and leave the connection
    /// open.
    LoggedOut,
    /// The voter has left its server.
    Left(Departure),
    /// The client must not use it any more.
    Unusable(&'static str),
}

impl Ending {
    pub(super) fn in_words(self) -> &'static str {
        match self {
            Ending::Lost => "connection lost",
            Ending::Silent(_) => "no reply, so the connection was closed",
            Ending::LoggedOut => "NOAUTH: the server has ended the login",
            Ending::Left(departure) => departure.in_words(),
            Ending::Unusable(reason) => reason,
        }
    }
}

impl From<BadReply> for Ending {
    fn from(BadReply(reason): BadReply) -> Self {
        Ending::Unusable(reason)
    }
}
