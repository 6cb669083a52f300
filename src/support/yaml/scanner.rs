//! Finds the anchors, aliases and brackets of a YAML text, which the library does not report.
//!
//! The same characters mean nothing in a comment or a scalar, and indentation decides where a
//! scalar ends. The scanner validates nothing: it only has to agree with the library up to the
//! first error. `prepare_test.rs` compares the two.

use super::source::LineColumn;

/// A token, and where it begins.
pub(super) struct Token<'a> {
    pub(super) kind: Kind<'a>,
    /// The position in bytes.
    pub(super) offset: usize,
    pub(super) position: LineColumn,
}

#[derive(Clone, Copy)]
pub(super) enum Kind<'a> {
    /// `*name`
    Alias(&'a str),
    /// `&name`
    Anchor(&'a str),
    /// `[` or `{`, with the number of brackets that are now open.
    Bracket(usize),
    Other,
}

/// Iterates over the tokens of a text.
#[derive(Default)]
pub(super) struct Scanner<'a> {
    rest: &'a str,
    offset: usize,
    /// Counted from 0, as is `column`.
    line: usize,
    column: usize,
    /// The number of open brackets. Indentation has no meaning inside them.
    brackets: usize,
    /// The columns of the open lists and maps that have no brackets.
    indents: Vec<usize>,
    /// The column of the node in this line that becomes a key if a colon follows.
    key_column: Option<usize>,
}

impl<'a> Iterator for Scanner<'a> {
    type Item = Token<'a>;

    fn next(&mut self) -> Option<Token<'a>> {
        self.skip_to_token();
        let first = self.peek()?;
        let offset = self.offset;
        let position = (self.line + 1, self.column + 1);

        if self.brackets == 0 {
            let still_open = self.indents.partition_point(|indent| *indent <= self.column);
            self.indents.truncate(still_open);
        }
        Some(Token { kind: self.token(first), offset, position })
    }
}

impl<'a> Scanner<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { rest: text, ..Self::default() }
    }

    /// Returns the position in bytes at which the last token ends.
    pub(super) fn offset(&self) -> usize {
        self.offset
    }

    /// Returns the number of lists and maps that are open after the last token.
    pub(super) fn depth(&self) -> usize {
        self.indents.len() + self.brackets
    }

    fn skip_to_token(&mut self) {
        loop {
            match self.peek() {
                Some('#') => self.skip_until(is_line_break),
                Some('\u{feff}') if self.column == 0 => self.advance(),
                Some(letter) if is_space(letter) => self.advance(),
                _ => return,
            }
        }
    }

    fn token(&mut self, first: char) -> Kind<'a> {
        match first {
            '%' if self.column == 0 => self.skip_until(is_line_break),
            '-' | '.' if self.is_at_document_marker() => {
                self.indents.clear();
                self.skip_until(is_space);
            }
            ']' | '}' => {
                self.brackets = self.brackets.saturating_sub(1);
                self.advance();
            }
            ',' | '?' | ':' if self.brackets > 0 => self.advance(),
            '-' | '?' | ':' if self.is_word_end(1) => {
                let column = self.key_column.take().unwrap_or(self.column);
                if column >= self.content_column() {
                    self.indents.push(column);
                }
                self.advance();
            }
            _ => return self.node(first),
        }
        Kind::Other
    }

    /// Reads a token with which a node can begin.
    fn node(&mut self, first: char) -> Kind<'a> {
        self.key_column.get_or_insert(self.column);
        self.advance();
        match first {
            '*' => return Kind::Alias(self.name()),
            '&' => return Kind::Anchor(self.name()),
            '[' | '{' => {
                self.brackets += 1;
                return Kind::Bracket(self.brackets);
            }
            '!' => self.skip_tag(),
            '"' | '\'' => self.skip_quoted_scalar(first),
            '|' | '>' => self.skip_block_scalar(),
            _ => self.skip_plain_scalar(),
        }
        Kind::Other
    }

    fn name(&mut self) -> &'a str {
        let start = self.rest;
        self.skip_until(|letter| !letter.is_ascii_alphanumeric() && !matches!(letter, '-' | '_'));
        &start[..start.len() - self.rest.len()]
    }

    fn skip_tag(&mut self) {
        // Only the form `!<...>` can contain a comma.
        if self.peek() == Some('<') {
            self.skip_until(|letter| letter == '>');
        }
        self.skip_until(|letter| letter == ',' || is_space(letter));
    }

    /// Takes `'it''s'` for two scalars, which cover the same text.
    fn skip_quoted_scalar(&mut self, quote: char) {
        while let Some(letter) = self.peek() {
            self.advance();
            if letter == quote {
                return;
            }
            if letter == '\\' && quote == '"' {
                self.advance();
            }
        }
    }

    fn skip_block_scalar(&mut self) {
        // The header can state the indentation, as in `|-2`. Otherwise the first line sets it.
        self.skip_until(|letter| !matches!(letter, '+' | '-'));
        let stated = self.peek().and_then(|letter| letter.to_digit(10));
        self.skip_line_and_indentation();
        let parent = self.indents.last().copied().unwrap_or(0);
        let indent = match stated {
            Some(columns) => parent + columns as usize,
            None => self.column.max(parent + 1),
        };

        while self.column >= indent && !self.rest.is_empty() {
            self.skip_line_and_indentation();
        }
    }

    fn skip_line_and_indentation(&mut self) {
        self.skip_until(is_line_break);
        self.skip_until(|letter| letter != ' ' && !is_line_break(letter));
    }

    fn skip_plain_scalar(&mut self) {
        while let Some(letter) = self.peek() {
            match letter {
                ':' if self.is_word_end(1) => return,
                ',' | '[' | ']' | '{' | '}' if self.brackets > 0 => return,
                _ if is_space(letter) => {
                    self.skip_until(|letter| !is_space(letter));
                    let is_outdented = self.brackets == 0 && self.column < self.content_column();
                    if is_outdented || self.peek() == Some('#') || self.is_at_document_marker() {
                        return;
                    }
                }
                _ => self.advance(),
            }
        }
    }

    /// Returns the first column that is inside an item of the innermost list or map.
    fn content_column(&self) -> usize {
        self.indents.last().map_or(0, |indent| indent + 1)
    }

    fn is_at_document_marker(&self) -> bool {
        self.column == 0 && matches!(self.rest.get(..3), Some("---" | "...")) && self.is_word_end(3)
    }

    fn is_word_end(&self, ahead: usize) -> bool {
        self.rest.chars().nth(ahead).is_none_or(is_space)
    }

    fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    fn skip_until(&mut self, is_end: impl Fn(char) -> bool) {
        while self.peek().is_some_and(|letter| !is_end(letter)) {
            self.advance();
        }
    }

    fn advance(&mut self) {
        let Some(letter) = self.peek() else { return };
        self.rest = &self.rest[letter.len_utf8()..];
        self.offset += letter.len_utf8();
        self.column += 1;

        let is_start_of_crlf = letter == '\r' && self.peek() == Some('\n');
        if is_line_break(letter) && !is_start_of_crlf {
            self.line += 1;
            self.column = 0;
            self.key_column = None;
        }
    }
}

/// The library has the line breaks of YAML 1.1.
fn is_line_break(letter: char) -> bool {
    matches!(letter, '\n' | '\r' | '\u{85}' | '\u{2028}' | '\u{2029}')
}

fn is_space(letter: char) -> bool {
    matches!(letter, ' ' | '\t') || is_line_break(letter)
}
