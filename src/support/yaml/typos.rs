//! Finds the slips of typing and pasting that a YAML parser reports as something else, or in
//! another line, or takes for a part of a value.
//!
//! The search looks at lines and does not parse them, so it never refuses a file by itself.

use super::source::LineColumn;
use crate::os::is_invisible;

/// The words that introduce the key which was probably meant.
pub(super) const SUGGESTION: &str = "did you mean";

/// The byte of a line at which a slip is, and its description.
type Slip = Option<(usize, String)>;

/// Returns the likely causes for which `text` was refused, at most one for each line.
pub(super) fn causes(text: &str) -> impl Iterator<Item = (LineColumn, String)> {
    search(text, |line| {
        [tab, odd_character, missing_space, fence, star].iter().find_map(|slip| slip(line))
    })
}

/// Returns the characters of an accepted text that its author probably did not mean.
pub(super) fn odd_characters(text: &str) -> impl Iterator<Item = (LineColumn, String)> {
    search(text, odd_character)
}

fn search(text: &str, slip: fn(&str) -> Slip) -> impl Iterator<Item = (LineColumn, String)> {
    (1..).zip(text.lines()).filter_map(move |(number, line)| {
        let mut marks = line.match_indices('#').map(|(at, _)| at);
        let comment = marks.find(|at| *at == 0 || line[..*at].ends_with([' ', '\t']));
        let (at, message) = slip(&line[..comment.unwrap_or(line.len())])?;
        Some(((number, line[..at].chars().count() + 1), message))
    })
}

fn tab(line: &str) -> Slip {
    let at = line.find(|letter| letter != ' ')?;
    let message = "this line is indented with a tab, which YAML forbids: use spaces";
    line[at..].starts_with('\t').then(|| (at, message.to_owned()))
}

fn fence(line: &str) -> Slip {
    line.starts_with("```").then(|| (0, "this line is Markdown, not YAML: remove it".to_owned()))
}

fn star(line: &str) -> Slip {
    let (at, _) = line.match_indices('*').find(|(at, _)| {
        line[..*at].trim_end().ends_with([':', '[', ','])
            && !line[at + 1..].starts_with(|letter: char| letter.is_alphanumeric() || letter == '"')
    })?;
    Some((at, "a value that begins with * needs quotes, such as \"*\"".to_owned()))
}

fn odd_character(line: &str) -> Slip {
    line.char_indices().find_map(|(at, letter)| {
        let begins_value = || line[..at].trim_end().ends_with([':', '[', ',', '-']);
        let (what, help) = match letter {
            '\u{a0}' | '\u{202f}' => ("a no-break space", "type an ordinary space"),
            '“' | '”' | '„' | '‘' | '’' if begins_value() => {
                ("a typographic quote", "type \"")
            }
            '–' | '—' if begins_value() => ("a typographic dash", "type - or --"),
            _ if letter.is_ascii() => return None,
            _ if letter.is_whitespace() => ("a special space", "type an ordinary space"),
            _ if is_invisible(line[..at].chars().next_back(), letter) => {
                ("an invisible character", "remove it")
            }
            _ => return None,
        };
        let code = u32::from(letter);
        Some((at, format!("{what} (U+{code:04X}) is read as a part of the text: {help}")))
    })
}

fn missing_space(line: &str) -> Slip {
    let at = line.find([':', '='])?;
    let key = line[..at].trim();
    let rest = &line[at + 1..];
    let is_key = key.starts_with(|first: char| first.is_ascii_lowercase())
        && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let is_apart =
        line[at..].starts_with(':') && rest.chars().next().is_none_or(char::is_whitespace);
    (is_key && !is_apart).then(|| (at, needs_space(key)))
}

/// Returns the message for a key that is not set apart from its value.
pub(super) fn needs_space(key: &str) -> String {
    format!("`{key:.60}` needs a colon and a space before its value")
}

/// Names the known key that is most like `key`, if at most a third of the letters differ.
pub(super) fn suggestion(key: &str, known: &[&str]) -> Option<String> {
    let key = key.to_lowercase();
    let (edits, nearest) = known.iter().map(|it| (strsim::osa_distance(&key, it), *it)).min()?;
    (edits * 3 <= nearest.len()).then(|| format!(" ({SUGGESTION} `{nearest}`?)"))
}
