//! Parses durations as people write them, in requests, configuration files and on the command line.

use super::Span;

/// The spellings of each unit and its length in microseconds, as in systemd.time(7). A year has
/// 365.25 days, and a month is a twelfth of a year.
const UNITS: [(&[&str], u64); 9] = [
    (&["y", "year", "years"], 31_557_600_000_000),
    (&["M", "month", "months"], 2_629_800_000_000),
    (&["w", "week", "weeks"], 604_800_000_000),
    (&["d", "day", "days"], 86_400_000_000),
    (&["h", "hr", "hour", "hours"], 3_600_000_000),
    (&["m", "min", "minute", "minutes"], 60_000_000),
    (&["s", "sec", "second", "seconds"], SECOND),
    (&["ms", "msec"], 1_000),
    (&["us", "usec", "\u{b5}s", "\u{3bc}s"], 1),
];
const SECOND: u64 = 1_000_000;
const BLANKS: [char; 4] = [' ', '\t', '\n', '\r'];

impl Span {
    /// Parses a time span of systemd.time(7), such as `250ms`, `1m30s`, `1 day` and `1.5h`. Returns
    /// `None` for any other text, and for a duration that does not fit in a `Span`.
    ///
    /// Unlike systemd, this refuses `infinity`, and a text without any unit: `election_timeout:
    /// 1000` is not meant as seconds.
    pub fn parse(text: &str) -> Option<Self> {
        u64::try_from(micros(text)?).ok().map(Self::from_micros)
    }

    /// Returns true if [`parse`](Self::parse) refuses `text` only because the duration is too long.
    pub fn overflows(text: &str) -> bool {
        micros(text).is_some_and(|micros| micros > u128::from(u64::MAX))
    }
}

/// Adds up the parts of a time span. The sum saturates.
fn micros(text: &str) -> Option<u128> {
    let mut rest = text.trim_start_matches(BLANKS);
    let mut sum = 0_u128;
    let mut has_unit = false;
    while !rest.is_empty() {
        let (whole, fraction, after_number) = split_number(rest)?;
        let after_blanks = after_number.trim_start_matches(BLANKS);
        let (name, after_unit) = split_while(after_blanks, char::is_alphabetic);
        let mut unit = u128::from(match name {
            // As in `1.5.5s`.
            "" if !after_number.is_empty() && after_blanks == after_number => return None,
            "" => SECOND,
            _ => UNITS.iter().find(|(names, _)| names.contains(&name))?.1,
        });

        has_unit |= !name.is_empty();
        let append = |number: u128, digit| number.saturating_mul(10).saturating_add(digit);
        sum = sum.saturating_add(digits(whole).fold(0, append).saturating_mul(unit));
        for digit in digits(fraction) {
            unit /= 10;
            sum = sum.saturating_add(digit * unit);
        }

        rest = after_unit.trim_start_matches(BLANKS);
    }

    has_unit.then_some(sum)
}

/// Returns the digits before and after the point of `1`, `+1`, `1.5` or `.5`, and the rest.
fn split_number(text: &str) -> Option<(&str, &str, &str)> {
    let is_digit = |letter: char| letter.is_ascii_digit();
    let unsigned = text.strip_prefix('+').filter(|rest| rest.starts_with(is_digit));
    let (whole, rest) = split_while(unsigned.unwrap_or(text), is_digit);
    let Some(rest) = rest.strip_prefix('.') else {
        return (!whole.is_empty()).then_some((whole, "", rest));
    };
    let (fraction, rest) = split_while(rest, is_digit);
    (!fraction.is_empty()).then_some((whole, fraction, rest))
}

fn split_while(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|letter| !belongs(letter)).unwrap_or(text.len()))
}

fn digits(text: &str) -> impl Iterator<Item = u128> {
    text.bytes().map(|digit| u128::from(digit - b'0'))
}

#[cfg(test)]
mod tests {
    use crate::Span;

    #[test]
    fn parse_accepts_the_time_spans_of_systemd() {
        for (text, millis) in [
            ("10s", 10_000),
            ("250ms", 250),
            ("1m", 60_000),
            ("1h", 3_600_000),
            ("1m30s", 90_000),
            ("1h2m3s4ms", 3_723_004),
            ("0s", 0),
            ("007s", 7_000),
            ("1min", 60_000),
            ("30sec", 30_000),
            ("1h 30min", 5_400_000),
            ("2hours 1minute 5seconds 3msec", 7_265_003),
            ("90d", 7_776_000_000),
            ("1 day", 86_400_000),
            ("90 s", 90_000),
            ("1w", 604_800_000),
            ("1.5h", 5_400_000),
            (" 30s1m ", 90_000),
        ] {
            assert_eq!(Span::parse(text), Some(Span::from_millis(millis)), "{text}");
        }
        let invalid = "| |10|1 2|s|-1s|1S|1ns|1minutess|1e3s|1,5h|5.s|1.5.5s|infinity|\u{661}s";
        for text in invalid.split('|') {
            assert_eq!((Span::parse(text), Span::overflows(text)), (None, false), "{text:?}");
        }
    }

    #[test]
    fn an_overflow_is_told_from_an_invalid_text() {
        let endless = format!("{}y 1.5s", "9".repeat(50));
        for text in ["99999999999999999999s", "584543y", "300000y 300000y", &endless] {
            assert_eq!((Span::parse(text), Span::overflows(text)), (None, true), "{text}");
        }
        assert!(Span::parse("584542y").is_some() && !Span::overflows("584542y"));
    }
}
