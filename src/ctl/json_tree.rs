//! Reads JSON documents into trees in which numbers keep their spelling.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use quorumd_support::yaml::Tree;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

/// What happens if a map has a name twice.
#[derive(Clone, Copy)]
pub(super) enum RepeatedNames {
    LastWins,
    Refused,
}

/// Returns the documents of `text`. There are several in the output of `quorumctl list`.
pub(super) fn trees(text: &str, repeated: RepeatedNames) -> Result<Vec<Tree>, String> {
    let mut numbers = numbers(text);
    // With `from_str`, each error of `end` would count the lines from the start of the text.
    let mut parser = serde_json::Deserializer::from_reader(text.as_bytes());
    let mut trees = Vec::new();
    while parser.end().is_err() {
        let tree = TreeSeed(&mut numbers, repeated).deserialize(&mut parser);
        trees.push(tree.map_err(|error| describe(text, &error))?);
    }
    Ok(trees)
}

/// Describes the error, or the comment at which the parser has stopped.
fn describe(text: &str, error: &serde_json::Error) -> String {
    let line = text.lines().nth(error.line().saturating_sub(1)).unwrap_or_default();
    match line.as_bytes().get(error.column().saturating_sub(1)..) {
        Some([b'#', ..] | [b'/', b'/' | b'*', ..]) if error.is_syntax() => {
            format!("line {} has a comment, which JSON does not allow: remove it", error.line())
        }
        _ => error.to_string(),
    }
}

/// Returns the numbers of `text` in their order. The parser would turn `1.10` into 1.1.
fn numbers(text: &str) -> VecDeque<&str> {
    let is_in_number = |byte: &u8| byte.is_ascii_digit() || b"+-.eE".contains(byte);
    let bytes = text.as_bytes();
    let mut numbers = VecDeque::new();
    let mut at = 0;
    let mut is_in_string = false;
    while let Some(byte) = bytes.get(at) {
        let mut length = 1;
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => length = 2,
            b'-' | b'0'..=b'9' if !is_in_string => {
                length = bytes[at..].iter().take_while(|byte| is_in_number(byte)).count();
                numbers.push_back(&text[at..at + length]);
            }
            _ => {}
        }
        at += length;
    }
    numbers
}

/// Reads one value. Has the numbers that the parser has not reached yet.
struct TreeSeed<'a, 'text>(&'a mut VecDeque<&'text str>, RepeatedNames);

impl TreeSeed<'_, '_> {
    fn number<E: Error>(self) -> Result<Tree, E> {
        let spelling = self.0.pop_front().ok_or_else(|| E::custom("invalid number"))?;
        Ok(Tree::Literal(spelling.to_owned()))
    }
}

impl<'de> DeserializeSeed<'de> for TreeSeed<'_, '_> {
    type Value = Tree;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Tree, D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for TreeSeed<'_, '_> {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Tree, E> {
        Ok(Tree::Literal(value.to_string()))
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<Tree, E> {
        self.number()
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<Tree, E> {
        self.number()
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<Tree, E> {
        self.number()
    }

    fn visit_unit<E: Error>(self) -> Result<Tree, E> {
        Ok(Tree::Literal("null".to_owned()))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Tree, E> {
        Ok(Tree::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Tree, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(TreeSeed(&mut *self.0, self.1))? {
            list.push(item);
        }
        Ok(Tree::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Tree, A::Error> {
        let mut map = BTreeMap::new();
        while let Some(name) = match self.1 {
            RepeatedNames::LastWins => entries.next_key()?,
            RepeatedNames::Refused => Tree::next_name(&mut entries, &map)?,
        } {
            map.insert(name, entries.next_value_seed(TreeSeed(&mut *self.0, self.1))?);
        }
        Ok(Tree::Map(map))
    }
}
