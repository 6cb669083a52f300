//! Reads the keys of one section of a YAML file, and collects every error with its position.
//!
//! The caller decides which keys a section has.

use quorumd_base::Span;

use super::source::{Node, NodeIndex, Value};
use super::{typos, values};
use crate::secrets::has_secret;

/// The errors and warnings found so far, each with its position.
#[derive(Debug, Default)]
pub struct Report {
    pub errors: Vec<(NodeIndex, String)>,
    pub warnings: Vec<(NodeIndex, String)>,
}

/// The value of one key. `Bad` means that the value is invalid and was already reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Setting<T> {
    Absent,
    Bad,
    Given(NodeIndex, T),
}

impl<T> Setting<T> {
    /// Returns the value, or `default` if the file has no valid value.
    pub fn or(self, default: T) -> T {
        match self {
            Self::Given(_, value) => value,
            Self::Absent | Self::Bad => default,
        }
    }

    pub fn given(&self) -> Option<(NodeIndex, &T)> {
        match self {
            Self::Given(at, value) => Some((*at, value)),
            Self::Absent | Self::Bad => None,
        }
    }
}

/// A section of the file while its keys are read one by one.
pub struct Section<'a> {
    path: String,
    pairs: &'a [(Node, Node)],
    known: Vec<&'static str>,
    refused: Vec<&'static str>,
}

impl<'a> Section<'a> {
    /// Opens a section. An absent section has no keys, and neither has one in which all keys are
    /// commented out.
    pub fn open(path: &str, node: Option<&'a Node>, report: &mut Report) -> Self {
        let pairs = match node.map(|node| (node.at, &node.value)) {
            Some((_, Value::Map(pairs))) => pairs.as_slice(),
            None | Some((_, Value::Null)) => &[],
            Some((at, value)) => {
                let what = if path.is_empty() { "the file" } else { path };
                report.errors.push((
                    at,
                    format!("`{what}` must be a section with keys; found {}", found(value)),
                ));
                &[]
            }
        };
        Self { path: path.to_owned(), pairs, known: Vec::new(), refused: Vec::new() }
    }

    pub fn take(&mut self, key: &'static str) -> Option<&'a Node> {
        self.known.push(key);
        self.pairs.iter().find(|(node, _)| is_text(node, key)).map(|(_, value)| value)
    }

    pub fn path_of(&self, key: &str) -> String {
        if self.path.is_empty() { key.to_owned() } else { format!("{}.{key}", self.path) }
    }

    pub fn text<T>(
        &mut self,
        key: &'static str,
        report: &mut Report,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Setting<T> {
        let path = self.path_of(key);
        self.take(key).map_or(Setting::Absent, |node| read_text(&path, node, report, parse))
    }

    /// Reads a duration. The limits are in milliseconds.
    pub fn duration(
        &mut self,
        key: &'static str,
        report: &mut Report,
        (least, most): (u64, u64),
    ) -> Setting<Span> {
        let least = Span::from_millis(least);
        let most = Span::from_millis(most);
        self.text(key, report, |text| {
            let span = values::duration(text)?;
            if (least..=most).contains(&span) {
                return Ok(span);
            }
            let least = values::duration_text(least);
            let most = values::duration_text(most);
            Err(format!("between {least} and {most}"))
        })
    }

    pub fn flag(&mut self, key: &'static str, report: &mut Report) -> Setting<bool> {
        self.value(key, report, |value| match value {
            Value::Bool(flag) => Ok(*flag),
            _ => Err("true or false".to_owned()),
        })
    }

    /// Reads a file mode. A number is refused, because programs that write YAML turn 0644 into 420.
    pub fn mode(&mut self, key: &'static str, report: &mut Report) -> Setting<u32> {
        self.value(key, report, |value| match value {
            Value::Text(text) => values::mode(text),
            _ => values::mode("").map_err(|expected| format!("text, in quotes: {expected}")),
        })
    }

    /// Reads a number between two limits.
    pub fn number(
        &mut self,
        key: &'static str,
        report: &mut Report,
        (least, most): (u64, u64),
    ) -> Setting<u64> {
        self.value(key, report, |value| {
            let number = match value {
                Value::Integer(number) => u64::try_from(*number).ok(),
                _ => None,
            };
            number
                .filter(|number| (least..=most).contains(number))
                .ok_or_else(|| format!("a number between {least} and {most}"))
        })
    }

    /// Reads a size. The limits are in bytes.
    pub fn size(
        &mut self,
        key: &'static str,
        report: &mut Report,
        (least, most): (u64, u64),
    ) -> Setting<u64> {
        let range = || {
            let least = values::size_text(least);
            let most = values::size_text(most);
            format!("a size between {least} and {most}")
        };
        self.value(key, report, |value| {
            let bytes = match value {
                Value::Integer(number) => u64::try_from(*number).map_err(|_| range())?,
                Value::Text(text) => values::size(text)?,
                _ => return Err(values::size("").err().unwrap_or_else(range)),
            };
            if (least..=most).contains(&bytes) { Ok(bytes) } else { Err(range()) }
        })
    }

    pub fn value<T>(
        &mut self,
        key: &'static str,
        report: &mut Report,
        parse: impl Fn(&Value) -> Result<T, String>,
    ) -> Setting<T> {
        let path = self.path_of(key);
        self.take(key).map_or(Setting::Absent, |node| match parse(&node.value) {
            Ok(value) => Setting::Given(node.at, value),
            Err(expected) if unquoted(&node.value).is_some_and(|value| parse(&value).is_ok()) => {
                invalid(
                    &path,
                    node,
                    &format!("{expected}, without quotes or leading zeros"),
                    report,
                )
            }
            Err(expected) => invalid(&path, node, &expected, report),
        })
    }

    /// Reports `why` if the section has `key`, which is not allowed here.
    pub fn refuse(&mut self, key: &'static str, why: &str, report: &mut Report) {
        self.refused.push(key);
        let found = self.pairs.iter().find(|(node, _)| is_text(node, key));
        report.errors.extend(found.map(|(node, _)| (node.at, format!("`{key}` {why}"))));
    }

    /// Reports the keys that are unknown or appear twice.
    pub fn close(self, report: &mut Report) {
        for (index, (key, _)) in self.pairs.iter().enumerate() {
            if self.refused.iter().any(|refused| is_text(key, refused)) {
                continue;
            }

            let Some(known) = self.known.iter().find(|known| is_text(key, known)) else {
                let name = match &key.value {
                    Value::Text(text) => clipped(text),
                    other => found(other),
                };
                if let Some((known, _)) = name.split_once([':', '='])
                    && self.known.contains(&known)
                {
                    report.errors.push((key.at, typos::needs_space(known)));
                    continue;
                }

                let place = if self.path.is_empty() {
                    "here".to_owned()
                } else {
                    format!("in `{}`", self.path)
                };
                let mut known = self.known.clone();
                known.sort_unstable();
                let suggestion = typos::suggestion(&name, &known).unwrap_or_default();
                report.errors.push((
                    key.at,
                    format!(
                        "unknown key `{name}`{suggestion}; known {place}: {}",
                        known.join(", ")
                    ),
                ));
                continue;
            };

            if self.pairs.iter().take(index).any(|(other, _)| is_text(other, known)) {
                let path = self.path_of(known);
                report.errors.push((key.at, format!("`{path}` appears twice")));
            }
        }
    }
}

pub fn read_text<T>(
    path: &str,
    node: &Node,
    report: &mut Report,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Setting<T> {
    let Some(text) = node.text() else {
        // The error about an empty text describes what is expected.
        let expected = parse("").err().unwrap_or_else(|| "text, in quotes".to_owned());
        return invalid(path, node, &expected, report);
    };
    match parse(text) {
        Ok(value) => Setting::Given(node.at, value),
        Err(expected) => invalid(path, node, &expected, report),
    }
}

/// Reads a list of one to `most` texts.
pub fn read_texts<T>(
    name: &str,
    node: &Node,
    report: &mut Report,
    most: usize,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Option<Vec<T>> {
    let items = match &node.value {
        Value::List(items) if (1..=most).contains(&items.len()) => items,
        Value::List(items) => {
            let text = format!("`{name}` has {} texts; it may have 1 to {most}", items.len());
            report.errors.push((node.at, text));
            return None;
        }
        other => {
            let text = format!("`{name}` must be a list of texts; found {}", found(other));
            report.errors.push((node.at, text));
            return None;
        }
    };

    let item = format!("each of {name}");
    let parsed = items.iter().map(|node| match read_text(&item, node, report, &parse) {
        Setting::Given(_, value) => Some(value),
        Setting::Absent | Setting::Bad => None,
    });
    // All items are read, so that one run reports all errors.
    parsed.collect::<Vec<_>>().into_iter().collect()
}

pub fn invalid<T>(path: &str, node: &Node, expected: &str, report: &mut Report) -> Setting<T> {
    let found = found(&node.value);
    report.errors.push((node.at, format!("`{path}` must be {expected}; found {found}")));
    Setting::Bad
}

/// Returns the number that a text spells.
fn unquoted(value: &Value) -> Option<Value> {
    let Value::Text(text) = value else { return None };
    text.parse().ok().map(Value::Integer)
}

fn is_text(node: &Node, text: &str) -> bool {
    matches!(&node.value, Value::Text(found) if found == text)
}

pub fn found(value: &Value) -> String {
    match value {
        Value::Bool(value) => value.to_string(),
        Value::Float(value) => value.to_string(),
        Value::Integer(value) => value.to_string(),
        Value::Text(text) => format!("\"{}\"", clipped(text)),
        Value::List(_) | Value::Map(_) | Value::Null => value.kind().to_owned(),
    }
}

/// Shortens text from the file for a message, and escapes control characters.
fn clipped(text: &str) -> String {
    if has_secret(text) {
        return "…".to_owned();
    }
    let mut clipped: String =
        text.chars().take(60).flat_map(|letter| letter.escape_debug()).collect();
    if text.chars().nth(60).is_some() {
        clipped.push('…');
    }
    clipped
}

pub fn path(text: &str) -> Result<String, String> {
    if text.is_empty() || text.contains('\0') {
        return Err("the path of a file".into());
    }
    Ok(text.to_owned())
}
