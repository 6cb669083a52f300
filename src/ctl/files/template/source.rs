//! Splits the source of a template into text and tags, with minijinja's lexer.

use std::ops::Range;

use minijinja::Error;
use minijinja::machinery::{Token, tokenize};
use minijinja::syntax::SyntaxConfig;

/// A part of a template. All pieces together are the whole source.
#[derive(Clone, Copy, Default)]
pub(super) struct Piece<'a> {
    /// The opening delimiter, with its `-` or `+`. Empty for text.
    pub(super) open: &'a str,
    pub(super) inner: &'a str,
    /// The closing delimiter, with its `-` or `+`. Empty for text.
    pub(super) close: &'a str,
}

/// Returns the tokens of a template, each with its position in bytes.
pub(super) fn tokens(source: &str) -> Result<Vec<(Token<'_>, Range<usize>)>, Error> {
    tokenize(source, false, SyntaxConfig::default())
        .map(|it| it.map(|(token, at)| (token, at.start_offset as usize..at.end_offset as usize)))
        .collect()
}

/// Splits a template that has no syntax error.
pub(super) fn pieces(source: &str) -> Result<Vec<Piece<'_>>, Error> {
    let mut tags: Vec<Range<usize>> = Vec::new();
    let mut previous_end = 0;
    let end = (Token::TemplateData(""), source.len()..source.len());
    for (token, range) in tokens(source)?.into_iter().chain([end]) {
        // The lexer skips only whitespace, comments and the tags around raw text.
        while let Some(blanks) = source[previous_end..range.start].find('{') {
            let start = previous_end + blanks;
            let close = if source[start..].starts_with("{#") { "#}" } else { "%}" };
            previous_end = start + 4 + source[start + 2..].find(close).expect("it was skipped");
            tags.push(start..previous_end);
        }
        previous_end = range.end;
        match (token, tags.last_mut()) {
            (Token::BlockStart | Token::VariableStart, _) => tags.push(range),
            (Token::BlockEnd | Token::VariableEnd, Some(tag)) => tag.end = range.end,
            _ => {}
        }
    }

    let text = |inner| Piece { inner, ..Piece::default() };
    let mut pieces = Vec::new();
    let mut text_start = 0;
    for range in tags {
        pieces.extend([text(&source[text_start..range.start]), tag(&source[range.clone()])]);
        text_start = range.end;
    }
    pieces.push(text(&source[text_start..]));
    pieces.retain(|piece| !piece.open.is_empty() || !piece.inner.is_empty());
    Ok(pieces)
}

fn tag(source: &str) -> Piece<'_> {
    let (open, rest) = source.split_at(2 + usize::from(source[2..].starts_with(['-', '+'])));
    let inner = &rest[..rest.len() - 2];
    let inner = inner.strip_suffix(['-', '+']).unwrap_or(inner);
    Piece { open, inner, close: &rest[inner.len()..] }
}
