//! Text for people: settings that are wrong, and text from others.

use std::fmt;
use std::time::Duration;

/// Formats text from a server, another client or the caller for errors and logs.
///
/// Returns at most 200 characters. Characters that could break the line, control a terminal, or hide or
/// reorder other text are escaped.
pub fn printable(text: &str) -> String {
    const LONGEST: usize = 200;
    let mut shown = String::new();
    for character in text.chars().take(LONGEST) {
        let hides_text = matches!(
            character,
            '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{180e}' | '\u{feff}'
                | '\u{200b}'..='\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}'
                | '\u{fff9}'..='\u{fffb}'
                | '\u{e0000}'..='\u{e0fff}'
        );
        if character.is_control() || hides_text {
            shown.extend(character.escape_default());
        } else {
            shown.push(character);
        }
    }
    if text.chars().nth(LONGEST).is_some() {
        shown.push_str("..");
    }
    shown
}

/// Formats a name or a value, which can contain any bytes, like [`printable`], and puts it in quotes. Its own
/// quotes and backslashes are escaped, so that it cannot end its field in a log. Bytes that are not UTF-8 are
/// shown as `\xff`.
pub fn quoted(bytes: &[u8]) -> String {
    let mut text = String::new();
    // Longer texts are cut by `printable`, so their ends are not needed.
    for chunk in bytes[..bytes.len().min(1_000)].utf8_chunks() {
        text.push_str(&chunk.valid().replace('\\', r"\\").replace('"', "\\\""));
        text.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    format!("\"{}\"", printable(&text))
}

/// An invalid setting. Nothing was sent.
///
/// `{}` prints the name, the value and the limit: `ttl is 0ns, but must be at least 1ms`. If the
/// setting belongs to one of several nodes, the message begins with its place in the list: `node 2 of 3: `.
/// `***` stands for a part of an address or a path that could be a password.
#[derive(Clone, PartialEq, Eq)]
pub struct SettingsError {
    field: &'static str,
    value: String,
    bound: String,
    /// Boxed, because the errors of each call can contain this type.
    node: Option<Box<NodePlace>>,
}

impl SettingsError {
    pub(crate) fn new(field: &'static str, value: impl Shown, bound: fmt::Arguments<'_>) -> Self {
        SettingsError { field, value: value.shown(), bound: bound.to_string(), node: None }
    }

    /// Names the variable that contains the value.
    pub(crate) fn in_variable(self, variable: &'static str) -> Self {
        SettingsError { field: variable, ..self }
    }

    /// Names the node that has the setting.
    pub(crate) fn in_node(self, place: NodePlace) -> Self {
        SettingsError { node: Some(Box::new(place)), ..self }
    }

    /// The name of the setting.
    pub fn field(&self) -> &str {
        self.field
    }

    /// The invalid value. Of an address, only the scheme: `redis://***`.
    pub fn value(&self) -> &str {
        &self.value
    }

    /// The limit, for example `at least 1ms`.
    pub fn bound(&self) -> &str {
        &self.bound
    }
}

impl fmt::Display for SettingsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(place) = &self.node {
            write!(f, "{place}")?;
        }
        write!(f, "{} is {}, but must be {}", self.field, self.value, self.bound)
    }
}

impl fmt::Debug for SettingsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SettingsError({self})")
    }
}

impl std::error::Error for SettingsError {}

/// The place of a node in the user's list. An error begins with it, because the address may be hidden.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct NodePlace {
    pub(crate) index: usize,
    pub(crate) count: usize,
}

/// Prints `node 2 of 3: `, or nothing for the only node.
impl fmt::Display for NodePlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.count > 1 { write!(f, "node {} of {}: ", self.index + 1, self.count) } else { Ok(()) }
    }
}

/// Formats an invalid value for the error message.
pub(crate) trait Shown {
    fn shown(self) -> String;
}

impl Shown for Duration {
    fn shown(self) -> String {
        format!("{self:?}")
    }
}

/// Words in place of a value, such as `not set`. They get no quotes.
impl Shown for fmt::Arguments<'_> {
    fn shown(self) -> String {
        self.to_string()
    }
}

impl Shown for usize {
    fn shown(self) -> String {
        self.to_string()
    }
}

impl Shown for &str {
    fn shown(self) -> String {
        quoted(self.as_bytes())
    }
}

/// The text of a setting. An address can end up in any, as in an env file that lacks a newline.
pub(crate) struct UnlessSecret<'a>(pub(crate) &'a str);

impl Shown for UnlessSecret<'_> {
    fn shown(self) -> String {
        if self.0.contains(['@', '=']) {
            return "hidden, because with its @ or = it may contain a password".to_owned();
        }
        self.0.shown()
    }
}

impl Shown for String {
    fn shown(self) -> String {
        self.as_str().shown()
    }
}

/// Formats a number of seconds since 1970 as date and time.
pub fn in_utc(seconds: u64) -> String {
    let (date, time) = date_and_time(seconds);
    format!("{date} {time} UTC")
}

/// Returns the date and the time of day in UTC, such as `2026-12-24` and `14:05:03`.
pub fn date_and_time(seconds: u64) -> (String, String) {
    // Any client can write a record. No date has more digits than this.
    let seconds = seconds.min(253_402_300_799);
    let (mut days, time) = (seconds / 86_400, seconds % 86_400);
    let is_leap = |year: u64| year.is_multiple_of(4) && !year.is_multiple_of(100) || year.is_multiple_of(400);
    let mut year = 1970;
    while days >= 365 + u64::from(is_leap(year)) {
        days -= 365 + u64::from(is_leap(year));
        year += 1;
    }
    let february = 28 + u64::from(is_leap(year));
    let mut month = 1;
    for length in [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30] {
        if days < length {
            break;
        }
        days -= length;
        month += 1;
    }
    let (hour, minute, second) = (time / 3_600, time / 60 % 60, time % 60);
    (format!("{year}-{month:02}-{:02}", days + 1), format!("{hour:02}:{minute:02}:{second:02}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printable_text_is_short_and_has_no_control_characters() {
        for (text, shown) in [
            ("Büro 7/\"a\\b\"", "Büro 7/\"a\\b\""),
            ("a\r\n\x1b[31mb\0", "a\\r\\n\\u{1b}[31mb\\u{0}"),
            ("\u{9b}a\u{202e}b\u{200b}", "\\u{9b}a\\u{202e}b\\u{200b}"),
            ("a\u{ad}\u{fff9}\u{e0041}", "a\\u{ad}\\u{fff9}\\u{e0041}"),
        ] {
            assert_eq!(printable(text), shown);
        }
        let (longest, longer) = ("é".repeat(200), "é".repeat(201));
        assert_eq!((printable(&longest), printable(&longer)), (longest.clone(), format!("{longest}..")));
    }

    #[test]
    fn quoted_bytes_show_letters_and_escape_the_rest() {
        assert_eq!(quoted("redlock:Büro 7".as_bytes()), r#""redlock:Büro 7""#);
        assert_eq!(quoted(b"a\xff\n\xc3"), r#""a\xff\n\xc3""#);
        assert_eq!(quoted(br#"a" b="c\"#), r#""a\" b=\"c\\""#);
        for letter in ["a", "é", "€", "🔒"] {
            let shown = quoted(letter.repeat(70_000).as_bytes());
            assert_eq!(shown, format!("\"{}..\"", letter.repeat(200)));
        }
    }

    #[test]
    fn time_of_a_record_is_shown_as_a_date() {
        for (seconds, shown) in [
            (0, "1970-01-01 00:00:00 UTC"),
            (951_782_399, "2000-02-28 23:59:59 UTC"),
            (951_782_400, "2000-02-29 00:00:00 UTC"),
            (1_798_761_599, "2026-12-31 23:59:59 UTC"),
            (1_798_761_600, "2027-01-01 00:00:00 UTC"),
            (4_107_542_400, "2100-03-01 00:00:00 UTC"),
            (u64::MAX, "9999-12-31 23:59:59 UTC"),
        ] {
            assert_eq!(in_utc(seconds), shown);
        }
    }
}
