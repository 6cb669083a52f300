//! Turns each comparison into a call: `a < b` becomes `__compare(a, "<", b)`.
//!
//! minijinja has no hook for its operators, and sorts all text after all numbers. `comparisons.rs`
//! defines the function.

use std::ops::Range;

use super::source::{Kind, Piece, pieces, tokens};

pub(super) const COMPARE: &str = "__compare";

/// A range of code, and its replacement.
type Edit = (Range<usize>, String);

/// Returns the template with these calls. Line numbers stay the same.
pub(super) fn with_calls(source: &str) -> String {
    let mut rewritten = String::with_capacity(source.len());
    for piece in pieces(source) {
        let mut edits = edits(&piece);
        edits.sort_by_key(|(range, _)| (range.start, range.end));

        rewritten += piece.open;
        let mut copied = 0;
        for (range, replacement) in edits {
            rewritten.extend([&piece.inner[copied..range.start], &replacement]);
            copied = range.end;
        }
        rewritten.extend([&piece.inner[copied..], piece.close]);
    }
    rewritten
}

/// Tokens that belong together at least as closely as the operands of a comparison.
#[derive(Default)]
struct Run {
    range: Option<Range<usize>>,
    is_comparison: bool,
}

impl Run {
    fn add(&mut self, token: &Range<usize>) {
        self.range.get_or_insert(token.clone()).end = token.end;
    }

    fn finish(&mut self, edits: &mut Vec<Edit>) {
        if let Run { range: Some(Range { start, end }), is_comparison: true } = std::mem::take(self)
        {
            edits.extend([(start..start, format!(" {COMPARE}(")), (end..end, ")".to_owned())]);
        }
    }
}

fn edits(piece: &Piece<'_>) -> Vec<Edit> {
    let (positions, words): (Vec<usize>, Vec<&str>) = tokens(piece.code()).unzip();
    let first = match piece.keyword() {
        Some("for") => words.iter().position(|word| *word == "in").unwrap_or(0) + 1,
        _ => usize::from(piece.kind == Kind::Statement),
    };

    let mut edits = Vec::new();
    let mut run = Run::default();
    let mut outer_runs = Vec::new();
    for (at, &word) in words.iter().enumerate().skip(first) {
        let token = positions[at]..positions[at] + word.len();
        let before = &words[..at];
        // The name of an attribute, a filter or a test can be any word, as in `a is not in b`.
        let is_name = matches!(before, [.., "." | "|" | "is"] | [.., "is", "not"]);
        match word {
            "(" | "[" | "{" => {
                run.add(&token);
                outer_runs.push(std::mem::take(&mut run));
            }
            ")" | "]" | "}" => {
                run.finish(&mut edits);
                run = outer_runs.pop().unwrap_or_default();
                run.add(&token);
            }
            "and" | "or" | "if" | "else" | "not" | "in" if is_name => run.add(&token),
            "not" if words.get(at + 1) == Some(&"in") => edits.push((token, String::new())),
            "recursive" if piece.keyword() == Some("for") && at + 1 == words.len() => {}
            "," | ":" | "=" | "and" | "or" | "if" | "else" | "not" => run.finish(&mut edits),
            "==" | "!=" | "<" | "<=" | ">" | ">=" | "in" => {
                let operator =
                    if word == "in" && before.ends_with(&["not"]) { "not in" } else { word };
                edits.push((token, format!(", {operator:?}, ")));
                run.is_comparison = true;
            }
            _ => run.add(&token),
        }
    }
    run.finish(&mut edits);
    edits
}
