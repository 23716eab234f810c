//! Reads the error replies of a server. Their form differs between versions and proxies.

use std::sync::Arc;

use redis::{ServerError, Value as Wire};

use crate::protocol::fencing::marker::SharedConfig;
use crate::protocol::quorum::Quorum;
use crate::protocol::text::printable;
use crate::protocol::time::Ttl;
use crate::protocol::wire::Refusal;

/// Reads the reason from an error of the server. `show` prepares its text for people.
pub(crate) fn refusal(error: &ServerError, show: impl Fn(&str) -> String) -> Refusal {
    // An error inside a script has no error code, so recognise a missing ACL permission by the text of the
    // error.
    const IN_REDIS: &str = "user executing the script can't";
    const IN_VALKEY: &str = "ACL failure in script";
    let inside = error.details().is_some_and(|text| text.contains(IN_REDIS) || text.contains(IN_VALKEY));
    let refusal = match error.details().and_then(refusal_in_script) {
        _ if inside => Refusal::NoPermission(None),
        Some(refusal) => refusal,
        None => Refusal::from_code(error.code()),
    };
    let text = || error.details().map(|details| show(without_place(details)).into());
    match refusal {
        Refusal::OtherRules(_) => Refusal::OtherRules(error.details().and_then(settings_of_others)),
        Refusal::MisConf(_) => Refusal::MisConf(text()),
        Refusal::NoPermission(_) => Refusal::NoPermission(text()),
        Refusal::Other(_) => {
            let details = without_place(error.details().unwrap_or_default());
            Refusal::Other(Some(show(format!("{} {details}", error.code()).trim_end()).into()))
        }
        refusal => refusal,
    }
}

/// Removes the place in the script from the text of an error. It follows the text since Redis 7.0, and
/// precedes it in older versions.
fn without_place(details: &str) -> &str {
    let text = match details.rsplit_once(" script: ") {
        Some((text, place)) if place.contains("@user_script") => text,
        _ => details,
    };
    let text = match text.rsplit_once("@user_script") {
        Some((_, text)) => {
            text.trim_start_matches(|letter: char| letter.is_ascii_digit() || ": ".contains(letter))
        }
        None => text,
    };
    text.trim_end_matches(['.', ' '])
}

/// Before Redis 7.0, an error inside a script has the code `ERR`. Its own code follows the place in the
/// script, as in `Error running script (..): @user_script:22: @user_script: 22: -READONLY You ..`.
fn refusal_in_script(details: &str) -> Option<Refusal> {
    let parts = details.strip_prefix("Error running script")?.split(": ");
    let codes = parts.filter_map(|part| part.trim_start_matches('-').split(' ').next());
    codes.map(Refusal::from_code).find(|refusal| !matches!(refusal, Refusal::Other(_)))
}

/// Longer lists of nodes are not shown.
const LONGEST_LIST: usize = 2_000;

/// Reads the settings of other clients from an error of `settings.lua`, and returns them in words.
pub(super) fn settings_of_others(details: &str) -> Option<Arc<str>> {
    let [own_max_ttl, fingerprint, max_ttl, names] =
        <[&str; 4]>::try_from(details.splitn(4, ' ').collect::<Vec<_>>()).ok()?;
    let own_max_ttl = Ttl::from_millis(own_max_ttl.parse().ok()?);
    let max_ttl = Ttl::from_millis(max_ttl.parse().ok()?);
    let nodes: Vec<Arc<str>> = names.split(", ").map(Arc::from).collect();
    let stored = SharedConfig::of(&nodes, Quorum::of(nodes.len()), max_ttl).fingerprint().to_string();
    let names = if stored == fingerprint && names.len() < LONGEST_LIST {
        nodes.iter().map(|name| printable(name)).collect::<Vec<_>>().join(", ")
    } else {
        "unknown nodes".to_owned()
    };
    let mut words = format!("{names}, with a max_ttl of {:?}", max_ttl.as_duration());
    if own_max_ttl != max_ttl {
        words += &format!(" instead of {:?}", own_max_ttl.as_duration());
    }
    Some(words.into())
}

/// Returns whether the server does not know the script. Then nothing was executed.
pub(crate) fn is_unknown_script(reply: &Wire) -> bool {
    matches!(reply, Wire::ServerError(error) if error.code() == "NOSCRIPT")
}

/// Returns whether a server or a proxy does not offer the command. Some proxies send no error code before the
/// text.
pub(crate) fn is_unknown_command(error: &ServerError) -> bool {
    let text = format!("{} {}", error.code(), error.details().unwrap_or_default()).to_ascii_lowercase();
    text.contains("unknown command") || text.contains("unsupported command")
}
