//! Prepares a text for the YAML library, which mishandles two kinds of input.
//!
//! - When an anchor name is defined again, the library gives that anchor the same ID as the next
//!   one, so its aliases silently get the next anchor's value.
//! - The library refuses deep nesting only after a time that grows with the square of the depth.

use std::collections::{BTreeMap, BTreeSet};

use super::scanner::{Kind, Scanner};
use super::source::LineColumn;

/// Maximum nesting of brackets. The library accepts no more either.
const BRACKETS_MAX: usize = 128;

/// Returns a text with the same meaning and the same lines, in which no two anchors share a name.
pub(super) fn prepare(text: &str) -> Result<String, (LineColumn, String)> {
    let mut names = BTreeSet::new();
    for token in Scanner::new(text) {
        match token.kind {
            Kind::Alias(name) | Kind::Anchor(name) => {
                names.insert(name);
            }
            Kind::Bracket(depth) if depth > BRACKETS_MAX => {
                let message = format!("brackets are nested more than {BRACKETS_MAX} deep");
                return Err((token.position, message));
            }
            Kind::Bracket(_) | Kind::Other => {}
        }
    }
    Ok(rename_anchors(text, UnusedNames { used: names, next: 0 }))
}

fn rename_anchors(text: &str, mut unused: UnusedNames<'_>) -> String {
    // For each name in the text, the new name of its latest anchor.
    let mut latest = BTreeMap::new();
    let mut renamed = String::with_capacity(text.len());
    let mut copied = 0;
    for token in Scanner::new(text) {
        let (Kind::Alias(name) | Kind::Anchor(name)) = token.kind else { continue };
        if matches!(token.kind, Kind::Anchor(_)) {
            let is_repeated = latest.contains_key(name);
            let new_name = if is_repeated { unused.take(name.len()) } else { name.to_owned() };
            latest.insert(name, new_name);
        }

        // The library reports an alias that has no anchor.
        let Some(new_name) = latest.get(name) else { continue };
        let name_offset = token.offset + 1;
        renamed.push_str(&text[copied..name_offset]);
        renamed.push_str(new_name);
        copied = name_offset + name.len();
    }
    renamed + &text[copied..]
}

struct UnusedNames<'a> {
    used: BTreeSet<&'a str>,
    next: u64,
}

impl UnusedNames<'_> {
    /// Returns a new name, padded to `length` so that errors keep their columns.
    fn take(&mut self, length: usize) -> String {
        loop {
            let number = format!("{:x}", self.next);
            self.next += 1;
            let name = "_".repeat(length.saturating_sub(number.len())) + &number;
            if !self.used.contains(name.as_str()) {
                return name;
            }
        }
    }
}
