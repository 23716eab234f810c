//! The grammar of durations.

use std::time::Duration;

/// Parses a whole number with a unit, such as `10s`. Only zero needs no unit.
pub(crate) fn parse_duration(text: &str) -> Option<Duration> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let number: u64 = number.parse().ok()?;
    let seconds = match unit.trim_start() {
        "" if number == 0 => 0,
        "ms" => return Some(Duration::from_millis(number)),
        "s" => 1,
        "m" | "min" => 60,
        "h" => 3_600,
        "d" => 86_400,
        _ => return None,
    };
    number.checked_mul(seconds).map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_needs_a_unit_unless_it_is_zero() {
        for (text, millis) in [("0", 0), ("7ms", 7), (" 2 s\n", 2_000), ("1min", 60_000), ("1d", 86_400_000)]
        {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(millis)), "{text:?}");
        }
        for text in ["", "10", "s", "-1s", "+1s", "1.5s", "1M", "1h30m", "18446744073709551615d"] {
            assert_eq!(parse_duration(text), None, "{text:?}");
        }
    }
}
