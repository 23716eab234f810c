//! Hides the secrets in an address. No error or log line may show a password, even if the user put it in the
//! wrong place. So this file also reads addresses that are invalid, and hides each part that it does not
//! recognise.

use std::net::Ipv6Addr;

use super::address::{scheme_length, separates_addresses};

/// Replaces everything in an address that may be a password with `***`: before the `@`, in the place of a
/// port, or after `pass=`.
pub(crate) fn without_password(address: &str) -> String {
    let (scheme, rest) = address.split_at(scheme_length(address));
    if scheme.is_empty() {
        let is_plain =
            |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".:-_[]".contains(&byte));
        let is_place = |text: &str| is_plain(text) && hide_invalid_port(text) == text;
        let (is_url, places) = match rest.split_once("://") {
            Some((scheme, places)) if is_other_scheme(scheme) => (true, places),
            _ => (false, rest),
        };
        if places.split(|letter| separates_addresses(letter) || is_url && letter == '/').all(is_place) {
            return address.to_owned();
        }
        // A text with special characters may be a part of a password that was cut at a comma.
        if !is_plain(rest) {
            return "***".to_owned();
        }
    }
    let (place, query) = rest.split_once('?').map_or((rest, None), |(place, query)| (place, Some(query)));
    if query.is_some_and(|query| query.contains('@')) {
        // The password may be before or after the `?`.
        return format!("{scheme}***");
    }
    if has_password_option(place) {
        // Outside a query, as in `host,password=x`, nothing shows where the password ends.
        return format!("{scheme}***");
    }
    let place = match place.rsplit_once('@') {
        Some((login, host)) => {
            let user = login.split_once(':').map_or("", |(user, _)| user);
            format!("{user}:***@{}", hide_invalid_port(host))
        }
        None => hide_invalid_port(place),
    };
    match query {
        Some(query) => {
            let parts: Vec<_> = query.split('&').map(without_secret).collect();
            format!("{scheme}{place}?{}", parts.join("&"))
        }
        None => format!("{scheme}{place}"),
    }
}

/// Also finds `sentinel_password=`, and the spellings of other libraries.
pub(super) fn has_password_option(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    text.contains("pass=") || text.contains("password=")
}

/// Hides the value of a query parameter. Only a number and `appendfsync_always` are shown, and unknown names
/// are hidden, too.
fn without_secret(part: &str) -> String {
    #[rustfmt::skip]
    const NAMES: [&str; 11] = [
        "user", "pass", "db", "protocol", "appendfsync_always", "username", "password", "database",
        "sentinel", "sentinel_username", "sentinel_password",
    ];
    match part.split_once('=') {
        Some(("db" | "database" | "votes", number)) if number.bytes().all(|digit| digit.is_ascii_digit()) => {
            part.to_owned()
        }
        Some(("appendfsync_always", "true" | "false")) => part.to_owned(),
        Some((name, _)) if NAMES.contains(&name) => format!("{name}=***"),
        _ => "***".to_owned(),
    }
}

/// Hides a port that is not a number. If the user wrote a login without a host, the password is in the place
/// of the port.
fn hide_invalid_port(place: &str) -> String {
    let authority = place.split('/').next().unwrap_or_default();
    let is_port = |text: &str| text.bytes().all(|digit| digit.is_ascii_digit()) || text.ends_with(']');
    let has_port = |host: &str| host.rsplit_once(':').is_none_or(|(_, port)| is_port(port));
    match authority.rsplit_once(':') {
        _ if authority.split(',').all(has_port) || authority.parse::<Ipv6Addr>().is_ok() => place.to_owned(),
        Some((host, _)) if !authority.contains(',') => format!("{host}:***"),
        _ => "***".to_owned(),
    }
}

/// Returns `true` for a text that can be the scheme of another service, such as `https`.
fn is_other_scheme(text: &str) -> bool {
    text.starts_with(|letter: char| letter.is_ascii_alphabetic())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
}
