//! Splits the source of a template into text and tags, and the code of a tag into tokens.
//!
//! minijinja has no stable interface to its lexer. This one validates nothing: it only has to agree
//! with minijinja on templates without syntax errors.

/// A part of a template. All pieces together are the whole source.
#[derive(Clone, Copy, Debug)]
pub(super) struct Piece<'a> {
    pub(super) kind: Kind,
    /// The opening delimiter, with its `-` or `+`. Empty for text.
    pub(super) open: &'a str,
    pub(super) inner: &'a str,
    /// The closing delimiter, with its `-` or `+`. Empty for text.
    pub(super) close: &'a str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// `{# ... #}`
    Comment,
    /// `{{ ... }}`
    Expression,
    /// `{% ... %}`
    Statement,
    Text,
}

impl<'a> Piece<'a> {
    /// Returns the code of a tag. Text and comments have none.
    pub(super) fn code(&self) -> &'a str {
        if matches!(self.kind, Kind::Expression | Kind::Statement) { self.inner } else { "" }
    }

    /// Returns the first word of a statement, such as `if`.
    pub(super) fn keyword(&self) -> Option<&'a str> {
        tokens(self.inner).next().filter(|_| self.kind == Kind::Statement).map(|(_, word)| word)
    }
}

pub(super) fn pieces(source: &str) -> Vec<Piece<'_>> {
    let mut pieces: Vec<Piece<'_>> = Vec::new();
    let mut rest = source;
    while !rest.is_empty() {
        let is_raw = pieces.last().is_some_and(|last| last.keyword() == Some("raw"));
        let mut starts = rest.match_indices('{').map(|(at, _)| at);
        let start = starts.find(|at| match is_raw {
            true => is_end_of_raw(&rest[*at..]),
            false => rest[at + 1..].starts_with(['#', '%', '{']),
        });
        let (text, tag) = rest.split_at(start.unwrap_or(rest.len()));
        if !text.is_empty() {
            pieces.push(Piece { kind: Kind::Text, open: "", inner: text, close: "" });
        }
        if tag.is_empty() {
            break;
        }

        let tag = first_tag(tag);
        rest = &rest[text.len() + tag.open.len() + tag.inner.len() + tag.close.len()..];
        pieces.push(tag);
    }
    pieces
}

fn is_end_of_raw(source: &str) -> bool {
    let is_padding = |letter: char| letter.is_ascii_whitespace() || matches!(letter, '-' | '+');
    let code = source.strip_prefix("{%").map(|code| code.trim_start_matches(is_padding));
    let after = code.and_then(|code| code.strip_prefix("endraw"));
    after.is_some_and(|after| after.trim_start_matches(is_padding).starts_with("%}"))
}

/// Returns the tag with which `source` begins. Without its end, the tag has all of `source`.
fn first_tag(source: &str) -> Piece<'_> {
    let (open, rest) = source.split_at(2 + usize::from(source[2..].starts_with(['-', '+'])));
    let (kind, end) = match &open[..2] {
        "{#" => (Kind::Comment, rest.find("#}")),
        "{%" => (Kind::Statement, end_of_code(rest, "%}")),
        _ => (Kind::Expression, end_of_code(rest, "}}")),
    };
    let Some(end) = end else { return Piece { kind, open, inner: rest, close: "" } };

    let inner = rest[..end].strip_suffix(['-', '+']).unwrap_or(&rest[..end]);
    Piece { kind, open, inner, close: &rest[inner.len()..end + 2] }
}

/// Finds the first `delimiter` outside of strings and brackets.
fn end_of_code(code: &str, delimiter: &str) -> Option<usize> {
    let mut depth = 0_usize;
    for (at, token) in tokens(code) {
        match token {
            _ if depth == 0 && code[at..].starts_with(delimiter) => return Some(at),
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    None
}

/// Returns the strings, words, comparison operators and other single characters of `code`, each
/// with its position in bytes.
pub(super) fn tokens(code: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut rest = code;
    std::iter::from_fn(move || {
        rest = rest.trim_start();
        let at = code.len() - rest.len();
        let (token, after) = rest.split_at(token_length(rest));
        rest = after;
        (!token.is_empty()).then_some((at, token))
    })
}

fn token_length(code: &str) -> usize {
    let is_in_word = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let mut letters = code.chars();
    match letters.next() {
        Some(quote @ ('"' | '\'')) => {
            while let Some(letter) = letters.next().filter(|letter| *letter != quote) {
                if letter == '\\' {
                    letters.next();
                }
            }
        }
        Some('=' | '!' | '<' | '>') if letters.as_str().starts_with('=') => return 2,
        Some('a'..='z' | 'A'..='Z' | '_') => letters = code.trim_start_matches(is_in_word).chars(),
        _ => {}
    }
    code.len() - letters.as_str().len()
}
