//! Checks the shape of a file: its first line, its length, and the length of its lines.

use crate::Violation;
use crate::source::Source;

/// Largest number of code lines in a file, without comments and tests.
const FILE_LINES_MAX: usize = 600;
/// Largest number of code lines in a file that contains only tests.
const TEST_FILE_LINES_MAX: usize = 1_000;
/// Largest number of characters in a line.
const COLUMNS_MAX: usize = 100;

/// Checks all rules about the shape of a file.
pub fn check(source: &Source) -> Vec<Violation> {
    let mut violations = Vec::new();
    if !source.text.starts_with("//!") {
        let text = "the first line must be `//!` and say what this file does";
        violations.push(Violation::new(&source.path, 1, text));
    }
    violations.extend(check_length(source));
    violations.extend(check_columns(source));
    violations
}

fn code_lines(code: &str) -> usize {
    code.lines().filter(|line| !line.trim().is_empty()).count()
}

fn check_length(source: &Source) -> Option<Violation> {
    let (lines, most) = match source.is_test {
        true => (code_lines(&source.code), TEST_FILE_LINES_MAX),
        false => (code_lines(&source.production_code), FILE_LINES_MAX),
    };
    let text = format!("{lines} code lines, at most {most}: split the file");
    (lines > most).then(|| Violation::new(&source.path, 1, text))
}

fn check_columns(source: &Source) -> Vec<Violation> {
    let long = |(_, line): &(usize, &str)| line.chars().count() > COLUMNS_MAX;
    let text = format!("more than {COLUMNS_MAX} columns");
    let place = |(at, _)| Violation::new(&source.path, at + 1, text.clone());
    source.text.lines().enumerate().filter(long).map(place).collect()
}

#[cfg(test)]
mod tests {
    use super::check;
    use crate::source::Source;

    fn fires(path: &str, text: &str) -> Vec<String> {
        check(&Source::new(path, text)).into_iter().map(|violation| violation.text).collect()
    }

    #[track_caller]
    fn assert_fires(path: &str, text: &str, part: &str) {
        let violations = fires(path, text);
        assert!(violations.iter().any(|text| text.contains(part)), "{violations:?}");
    }

    #[track_caller]
    fn assert_silent(path: &str, text: &str) {
        assert_eq!(fires(path, text), Vec::<String>::new());
    }

    #[test]
    fn a_file_without_a_head_fires() {
        assert_fires("src/raft/x.rs", "use std::fmt;\n", "first line");
        assert_silent("src/raft/x.rs", "//! Decides.\n");
    }

    #[test]
    fn a_long_file_fires_and_its_tests_do_not_count() {
        let lines = "const A: u8 = 0;\n".repeat(601);
        assert_fires("src/raft/x.rs", &format!("//! Head.\n{lines}"), "601 code lines");
        let tests = format!("//! Head.\n#[cfg(test)]\nmod tests {{\n{lines}}}\n");
        assert_silent("src/raft/x.rs", &tests);
        let comments = format!("//! Head.\n{}", "// Why.\n\n".repeat(700));
        assert_silent("src/raft/x.rs", &comments);
        assert_silent("src/raft/x_test.rs", &format!("//! Head.\n{lines}"));
        let tests = "const A: u8 = 0;\n".repeat(1_001);
        assert_fires("src/raft/x_test.rs", &format!("//! Head.\n{tests}"), "1001 code lines");
    }

    #[test]
    fn a_long_line_fires() {
        assert_fires("src/raft/x.rs", &format!("//! {}\n", "é".repeat(97)), "100 columns");
        assert_silent("src/raft/x.rs", &format!("//! {}\n", "é".repeat(96)));
    }
}
