//! Parses durations as people write them, in requests, configuration files and on the command line.

use super::Span;

/// The spellings of each unit and its length in microseconds, from the longest unit to the
/// shortest. The spellings are those of systemd.time(7), without the units whose length is not
/// fixed.
const UNITS: [(&[&str], u64); 5] = [
    (&["d", "day", "days"], 86_400_000_000),
    (&["h", "hr", "hour", "hours"], 3_600_000_000),
    (&["m", "min", "minute", "minutes"], 60_000_000),
    (&["s", "sec", "second", "seconds"], 1_000_000),
    (&["ms", "msec"], 1_000),
];

impl Span {
    /// Parses one or more whole numbers with a unit, from the longest unit to the shortest, such as
    /// `10s`, `250ms` and `1m30s`. One space may separate two parts: `1h 30min`. Returns `None` for
    /// any other text, and for a duration that does not fit in a `Span`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut rest = text;
        let mut micros: u64 = 0;
        let mut units = UNITS.as_slice();
        loop {
            let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
            let number: u64 = rest[..digits].parse().ok()?;
            rest = &rest[digits..];
            let letters = rest.bytes().take_while(u8::is_ascii_lowercase).count();
            let at = units.iter().position(|(names, _)| names.contains(&&rest[..letters]))?;
            micros = micros.checked_add(number.checked_mul(units[at].1)?)?;
            rest = &rest[letters..];
            units = &units[at + 1..];
            if rest.is_empty() {
                return Some(Self::from_micros(micros));
            }
            rest = rest.strip_prefix(' ').unwrap_or(rest);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::base::Span;

    #[test]
    fn parse_accepts_only_units_from_long_to_short() {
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
        ] {
            assert_eq!(Span::parse(text), Some(Span::from_millis(millis)), "{text}");
        }
        for text in [
            "",
            "10",
            "s",
            "10 s",
            "-1s",
            "+1s",
            "1.5s",
            "1S",
            "1y",
            "1us",
            "1h  30m",
            "1minutess",
            "30s1m",
            "1s1s",
            "1s ",
            " 1s",
            "1e3s",
            "99999999999999999999s",
            "18446744073709551615h",
            "\u{661}s",
        ] {
            assert_eq!(Span::parse(text), None, "{text:?} was parsed as a duration");
        }
    }
}
