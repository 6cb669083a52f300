//! Keeps the indentation and the line break of each line that has text.
//!
//! minijinja's `lstrip_blocks` and `trim_blocks` make a line disappear if it has only statements
//! and comments. But they also join `server a{% endif %}` to the next line. A `+` in a delimiter
//! turns them off for that tag, so the tags of all lines with text get one.

use super::source::{Kind, Piece, pieces, tokens};

/// Returns the template with these markers. Those that its author has written stay.
pub(super) fn with_markers(source: &str) -> String {
    let pieces = pieces(source);
    let mut lines = Lines { has_text: vec![false], current: 0, blocks: Vec::new() };
    let line_of_piece: Vec<usize> = (0..pieces.len()).map(|at| lines.read(&pieces, at)).collect();

    let mut marked = String::with_capacity(source.len());
    for (piece, line) in pieces.iter().zip(line_of_piece) {
        let is_kept = lines.has_text[line] && matches!(piece.kind, Kind::Comment | Kind::Statement);
        let marker = |delimiter: &str| if is_kept && delimiter.len() == 2 { "+" } else { "" };
        let Piece { open, inner, close, .. } = *piece;
        marked.extend([open, marker(open), inner, marker(close), close]);
    }
    marked
}

/// The lines so far. A line break inside a tag, or one that a `-` removes, does not end a line.
struct Lines {
    has_text: Vec<bool>,
    current: usize,
    blocks: Vec<Block>,
}

/// A statement whose end has not been read yet.
enum Block {
    /// `if` or `for`, with the lines of its tags.
    Branches { lines: Vec<usize>, follows_text: bool },
    /// `macro` or `set`. The body is not printed here, so it is no text of the line around it.
    Definition { outer_line: usize },
}

impl Lines {
    /// Reads the piece at this index, and returns its line.
    fn read(&mut self, pieces: &[Piece<'_>], at: usize) -> usize {
        let piece = &pieces[at];
        match piece.kind {
            Kind::Comment => {}
            Kind::Expression => self.has_text[self.current] = true,
            Kind::Statement => return self.read_statement(piece),
            Kind::Text => {
                let mut text = piece.inner;
                if pieces[..at].last().is_some_and(|before| before.close.starts_with('-')) {
                    text = text.trim_start();
                }
                if pieces.get(at + 1).is_some_and(|after| after.open.ends_with('-')) {
                    text = text.trim_end();
                }
                self.read_text(text);
            }
        }
        self.current
    }

    fn read_text(&mut self, text: &str) {
        for part in text.split_inclusive('\n') {
            self.has_text[self.current] |= !part.trim().is_empty();
            if part.ends_with('\n') {
                self.begin_line();
            }
        }
    }

    fn read_statement(&mut self, piece: &Piece<'_>) -> usize {
        let line = self.current;
        match piece.keyword().unwrap_or_default() {
            "if" | "for" => {
                self.blocks.push(Block::Branches { lines: Vec::new(), follows_text: false });
                self.add_branch();
            }
            "elif" | "else" => self.add_branch(),
            "endif" | "endfor" => {
                self.add_branch();
                self.end_block();
            }
            "set" if is_assignment(piece.inner) => {}
            "macro" | "set" => {
                self.blocks.push(Block::Definition { outer_line: line });
                self.begin_line();
                return line;
            }
            "endmacro" | "endset" => self.end_block(),
            _ => {}
        }
        self.current
    }

    fn add_branch(&mut self) {
        if let Some(Block::Branches { lines, follows_text }) = self.blocks.last_mut() {
            lines.push(self.current);
            *follows_text |= self.has_text[self.current];
        }
    }

    fn end_block(&mut self) {
        match self.blocks.pop() {
            // The rendering can jump from the text before one tag to the line break after another.
            Some(Block::Branches { lines, follows_text: true }) => {
                for line in lines {
                    self.has_text[line] = true;
                }
            }
            Some(Block::Definition { outer_line }) => self.current = outer_line,
            Some(Block::Branches { .. }) | None => {}
        }
    }

    fn begin_line(&mut self) {
        self.current = self.has_text.len();
        self.has_text.push(false);
    }
}

/// Tells `set a = 1` from `set a | indent(width=1)`, which has a body.
fn is_assignment(code: &str) -> bool {
    tokens(code).map(|(_, token)| token).find(|token| matches!(*token, "=" | "|")) == Some("=")
}
