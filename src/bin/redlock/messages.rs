//! What this command prints.

use std::fmt::Display;
use std::io::Write;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::Duration;

use redlock_quorum::internal::{has_scheme, start_thread};

/// A line, and how the writer confirms that it is written.
type Message = (String, Sender<()>);

/// If nobody reads the standard error, a write can block forever. So another thread writes, and this command
/// can still stop the program in time.
static WRITER: LazyLock<Sender<Message>> = LazyLock::new(|| {
    let (lines, queue) = channel::<Message>();
    // If the thread does not start, `queue` is dropped, and `warn` writes itself.
    let _ = start_thread("redlock-write", move || {
        for (line, written) in queue {
            write(&line);
            let _ = written.send(());
        }
    });
    lines
});

/// A message is usually written within microseconds. The wait keeps it in order with the output of the
/// program.
const LONGEST_WRITE: Duration = Duration::from_millis(100);

/// How long the exit waits for the last messages.
const LONGEST_FLUSH: Duration = Duration::from_secs(5);

/// The confirmation for the last message that was not written in time.
static LATE: Mutex<Option<Receiver<()>>> = Mutex::new(None);

/// Writes a line to the standard error. Never blocks for long, and never fails.
pub(crate) fn warn(message: impl Display) {
    let (written, is_written) = channel();
    if let Err(unsent) = WRITER.send((format!("redlock: {message}\n"), written)) {
        write(&unsent.0.0);
    } else if is_written.recv_timeout(LONGEST_WRITE).is_err() {
        *LATE.lock().unwrap_or_else(PoisonError::into_inner) = Some(is_written);
    }
}

/// Waits until all messages are written. Otherwise, the exit would lose them on a busy machine, or with a
/// slow reader.
pub(crate) fn flush() {
    let late = LATE.lock().unwrap_or_else(PoisonError::into_inner).take();
    if let Some(is_written) = late {
        let _ = is_written.recv_timeout(LONGEST_FLUSH);
    }
}

fn write(line: &str) {
    let _ = std::io::stderr().write_all(line.as_bytes());
}

pub(crate) fn print(text: impl Display) {
    let _ = writeln!(std::io::stdout(), "{text}");
}

pub(crate) fn print_table<const N: usize>(heading: [&str; N], rows: impl Iterator<Item = [String; N]>) {
    /// A longer entry does not widen the column of all other lines.
    const MAX_WIDTH: usize = 60;
    let rows: Vec<_> = [heading.map(str::to_owned)].into_iter().chain(rows).collect();
    let widths: [usize; N] = std::array::from_fn(|column| {
        let widths = rows.iter().map(|row| row[column].chars().count());
        widths.filter(|width| *width <= MAX_WIDTH).max().unwrap_or_default()
    });
    for row in &rows {
        let cells: Vec<_> = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        print(cells.join("  ").trim_end());
    }
}

/// Cuts a misplaced argument where a password can begin: in a URL, after the `=` of a variable, and in a login.
pub(crate) fn without_secret(word: &str) -> String {
    let after = |mark: &str| Some(word.find(mark)? + mark.len());
    let after_user = after(":").filter(|end| word[*end..].contains('@') && !word[*end..].starts_with("//"));
    match [after("://"), after("="), after_user].into_iter().flatten().min() {
        Some(end) if end < word.len() => format!("{}***", &word[..end]),
        _ => word.to_owned(),
    }
}

/// Quotes a name so that it can be copied into a shell. Bytes that a terminal cannot show become `$'\xff'`,
/// as in bash.
///
/// No argument can contain a zero byte, one that begins with `-` is an option, and an address is refused. Such a
/// name becomes the option `--escaped`.
pub(crate) fn shell_word(name: &[u8]) -> String {
    if name.contains(&0) || name.starts_with(b"-") || has_scheme(name) {
        return format!("--escaped='{}'", hex_escaped(name));
    }
    let is_plain = |letter: char| letter.is_alphanumeric() || "_-.,:/%@+=".contains(letter);
    match std::str::from_utf8(name).ok().filter(|name| name.chars().all(is_visible)) {
        Some(name) if name.chars().all(is_plain) => name.to_owned(),
        Some(name) => format!("'{}'", name.replace('\'', "'\\''")),
        None => format!("$'{}'", hex_escaped(name)),
    }
}

/// The result has no apostrophe. In a shell without `$'...'`, such as dash, even `\'` would end the quotes.
fn hex_escaped(name: &[u8]) -> String {
    let escape = |byte: &u8| match char::from(*byte) {
        letter @ ' '..='~' if !"'\\".contains(letter) => letter.to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    name.iter().map(escape).collect()
}

pub(crate) fn is_visible(character: char) -> bool {
    /// The Hangul fillers count as letters, but look like whitespace or nothing.
    const FILLERS: [char; 4] = ['\u{115f}', '\u{1160}', '\u{3164}', '\u{ffa0}'];
    "\"'\\".contains(character) || character.escape_debug().len() == 1 && !FILLERS.contains(&character)
}
