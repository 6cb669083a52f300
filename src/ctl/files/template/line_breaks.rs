//! Keeps the indentation and the line break of each line that has text.
//!
//! minijinja's `lstrip_blocks` and `trim_blocks` make a line disappear if it has only statements
//! and comments. But they also join `server a{% endif %}` to the next line. A `+` in a delimiter
//! turns them off for that tag, so the tags of all lines with text get one.

use minijinja::Error;

use super::source::{Piece, pieces};

const LINE_BREAKS: [char; 2] = ['\n', '\r'];

/// Returns the template with these markers. Those that its author has written stay.
pub(super) fn with_markers(source: &str) -> Result<String, Error> {
    let pieces = pieces(source)?;
    let mut lines = Lines { all: vec![Line::default()], current: 0, blocks: Vec::new() };
    let line_of_piece: Vec<usize> = (0..pieces.len()).map(|at| lines.read(&pieces, at)).collect();

    let mut marked = String::with_capacity(source.len());
    // The line of the previous piece, if that is a tag which disappears with its line.
    let mut disappearing = None;
    for (piece, line) in pieces.iter().zip(line_of_piece) {
        let Piece { open, mut inner, close } = *piece;
        let Line { has_text, has_part_of_block } = lines.all[line];
        if open.is_empty() && disappearing.is_some() {
            // minijinja keeps the blanks after a tag, and with them the line break.
            let rest = inner.trim_start_matches([' ', '\t']);
            if rest.starts_with(LINE_BREAKS) || (rest.is_empty() && disappearing == Some(line)) {
                inner = rest;
            }
        }
        disappearing = (!has_text && close.len() == 2).then_some(line);

        let is_kept = has_text && matches!(open.get(..2), Some("{#" | "{%"));
        let indentation = if is_kept && !has_part_of_block && open.len() == 2 { "+" } else { "" };
        let line_break = if is_kept && close.len() == 2 { "+" } else { "" };
        marked.extend([open, indentation, inner, line_break, close]);
    }
    Ok(marked)
}

/// The lines so far. A line break inside a tag, or one that a `{%-` removes, does not end a line.
struct Lines {
    all: Vec<Line>,
    current: usize,
    blocks: Vec<Block>,
}

#[derive(Clone, Copy, Default)]
struct Line {
    has_text: bool,
    /// True if an `if` or a `for` of this line begins or ends in another one. Indentation before
    /// such a tag would be printed in a different branch or turn than the text after the tag.
    has_part_of_block: bool,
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
        match piece.open.get(..2) {
            Some("{#") => {}
            Some("{{") => self.all[self.current].has_text = true,
            Some(_) => return self.read_statement(piece.inner.trim_start()),
            None => {
                let is_joined = pieces.get(at + 1).is_some_and(|next| next.open.ends_with('-'));
                self.read_text(if is_joined { piece.inner.trim_end() } else { piece.inner });
            }
        }
        self.current
    }

    fn read_text(&mut self, text: &str) {
        for part in text.split_inclusive(LINE_BREAKS) {
            self.all[self.current].has_text |= !part.trim().is_empty();
            if part.ends_with(LINE_BREAKS) {
                self.begin_line();
            }
        }
    }

    fn read_statement(&mut self, code: &str) -> usize {
        let line = self.current;
        match code.split(|letter: char| !letter.is_ascii_alphabetic()).next().unwrap_or_default() {
            "if" | "for" => {
                self.blocks.push(Block::Branches { lines: Vec::new(), follows_text: false });
                self.add_branch();
            }
            "elif" | "else" => self.add_branch(),
            "endif" | "endfor" => {
                self.add_branch();
                self.end_block();
            }
            // An assignment has no body, unlike `set a | indent(width=1)`.
            "set" if code.matches(['=', '|']).next() == Some("=") => {}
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
            *follows_text |= self.all[self.current].has_text;
        }
    }

    fn end_block(&mut self) {
        match self.blocks.pop() {
            Some(Block::Branches { lines, follows_text }) => {
                for &line in &lines {
                    // The rendering can jump from the text before one tag to the end of another.
                    self.all[line].has_text |= follows_text;
                    self.all[line].has_part_of_block |= lines.first() != lines.last();
                }
            }
            Some(Block::Definition { outer_line }) => self.current = outer_line,
            None => {}
        }
    }

    fn begin_line(&mut self) {
        self.current = self.all.len();
        self.all.push(Line::default());
    }
}
