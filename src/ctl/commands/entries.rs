//! Shows an entry of a lock, an election or a barrier in `--list`.

use std::time::Duration;

use quorumd_client::Place;
use quorumd_support::os::time_text;

/// Returns the line of an entry, a second one with its time, and a third with any warning.
///
/// Scripts cut the first line by its columns and from its end, where a value or a description is.
/// So nothing can be added to it.
pub(super) fn entry_lines(role: &str, line: &str, entry: &Place) -> String {
    let since = entry.since_ms.map(|at_ms| format!("since {}", time(at_ms)));
    let joined = entry.joined_ms.map(|at_ms| format!("joined {}", time(at_ms)));
    let further = since.or(joined).into_iter().chain(entry.warning());
    further.fold(format!("  {role}: {line}"), |lines, next| format!("{lines}\n    {next}"))
}

/// Formats a time as `date --utc --rfc-3339=seconds` does. It has no letters, which a search of
/// the list for a value or a description could match.
fn time(since_1970_ms: u64) -> String {
    time_text(Duration::from_millis(since_1970_ms)).replace('T', " ").replace('Z', "+00:00")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_line_has_what_is_known() {
        for (fields, wanted) in [
            ("", ""),
            (r#","since_ms":61000"#, "\n    since 1970-01-01 00:01:01+00:00"),
            (r#","joined_ms":0"#, "\n    joined 1970-01-01 00:00:00+00:00"),
        ] {
            let entry = serde_json::from_str(&format!(r#"{{"token":3,"lease":"2"{fields}}}"#));
            assert_eq!(entry_lines("held", "a", &entry.unwrap()), format!("  held: a{wanted}"));
        }
    }
}
