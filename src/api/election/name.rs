//! The name of a candidate in the value of its lock. There, the first colon ends the name, in all versions of
//! this library. So the colons of a name such as `host:port` are escaped.

/// Not `%3A`: existing programs may percent-encode their names, and must read them back unchanged.
const COLON: &str = r"\x3a";

pub(super) fn escape(candidate: &str) -> String {
    candidate.replace(':', COLON)
}

pub(super) fn unescape(holder: &str) -> String {
    holder.replace(COLON, ":")
}
