//! Reads YAML that is data, not configuration: each scalar keeps the text that was written.
//!
//! The library reports either the type of a node or its text. So a first pass finds the shape of a
//! document, and a second pass asks for the text of each scalar.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;

use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, Error, IgnoredAny, MapAccess,
    SeqAccess, VariantAccess as _, Visitor,
};

use super::prepare::prepare;
use super::typos;

/// Size in bytes that a node counts in addition to its text.
const NODE_BYTES: u64 = 64;

/// A document whose scalars are uninterpreted text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tree {
    /// The base64 text of a scalar with the tag `!!binary`.
    Binary(String),
    List(Vec<Tree>),
    /// The spelling of a number, a boolean or null.
    Literal(String),
    Map(BTreeMap<String, Tree>),
    Text(String),
}

impl Tree {
    /// Reads the name of the next entry of a map, and refuses one that `map` already has.
    pub fn next_name<'de, A: MapAccess<'de>>(
        entries: &mut A,
        map: &BTreeMap<String, Self>,
    ) -> Result<Option<String>, A::Error> {
        entries.next_key_seed(NewName(map))
    }
}

/// Returns the documents of `text` that are not empty, with aliases and merge keys resolved.
/// Aliases can turn a short text into a large tree, so the trees may take at most `bytes_max`.
pub fn trees(text: &str, bytes_max: u64) -> Result<Vec<Tree>, String> {
    let mut text = prepare(text)
        .map_err(|((line, column), why)| format!("{why} at line {line} column {column}"))?;

    // Without this, a block scalar at the end of the file would lose its last newline.
    if !text.ends_with('\n') {
        text.push('\n');
    }

    // The library hides standard tags, but reports local ones. Only the first pass sees this text.
    let tagged = text.replace("!!binary", "!_binary");
    let budget = Budget { used: Cell::new(0), bytes_max };
    let shapes = ShapeSeed { text: &tagged, budget: &budget };
    let documents = serde_yaml::Deserializer::from_str;
    let mut trees = Vec::new();
    for (first, second) in documents(&tagged).zip(documents(&text)) {
        let tree = match shapes.deserialize(first) {
            Ok(Shape::Null) => continue,
            shape => shape.and_then(|shape| TreeSeed(&shape).deserialize(second)),
        };
        trees.push(tree.map_err(|error| explain(&text, &error))?);
    }
    Ok(trees)
}

/// Returns the value of a [`Tree::Literal`], if `T` can hold it.
pub fn literal<'a, T: Deserialize<'a>>(spelling: &'a str) -> Option<T> {
    serde_yaml::from_str(spelling).ok()
}

/// Adds a typo in the line of the error, or in the line before it.
fn explain(text: &str, error: &serde_yaml::Error) -> String {
    let at = error.location().map_or(0, |location| location.line());
    match typos::causes(text).find(|((line, _), _)| (*line..=line + 1).contains(&at)) {
        Some(((line, _), cause)) => format!("{error} (line {line}: {cause})"),
        None => error.to_string(),
    }
}

struct Budget {
    used: Cell<u64>,
    bytes_max: u64,
}

enum Shape {
    Binary,
    List(Vec<Shape>),
    Literal,
    Map(Vec<(Shape, Shape)>),
    /// `<<` without quotes. As a value, it is ordinary text.
    MergeKey,
    Null,
    Text,
}

#[derive(Clone, Copy)]
struct ShapeSeed<'a> {
    text: &'a str,
    budget: &'a Budget,
}

impl ShapeSeed<'_> {
    /// The library does not say how a scalar was written, but `scalar` is a slice of the text.
    fn is_merge_key(self, scalar: &str) -> bool {
        let offset = scalar.as_ptr().addr().wrapping_sub(self.text.as_ptr().addr());
        let is_string = |before: &str| before.ends_with(['"', '\'']) || before.ends_with("!!str ");
        scalar == "<<" && !self.text.get(..offset).is_some_and(is_string)
    }

    fn spend<E: Error>(self, bytes: u64) -> Result<(), E> {
        let Budget { used, bytes_max } = self.budget;
        used.set(used.get() + bytes);
        match used.get() > *bytes_max {
            true => Err(E::custom(format!("the content is larger than {bytes_max} bytes"))),
            false => Ok(()),
        }
    }
}

impl<'de> DeserializeSeed<'de> for ShapeSeed<'_> {
    type Value = Shape;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Shape, D::Error> {
        self.spend(NODE_BYTES)?;
        from.deserialize_any(self)
    }
}

macro_rules! literals {
    ($($method:ident: $type:ty),*) => {$(
        fn $method<E: Error>(self, _: $type) -> Result<Shape, E> {
            Ok(Shape::Literal)
        }
    )*};
}

impl<'de> Visitor<'de> for ShapeSeed<'_> {
    type Value = Shape;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    literals!(visit_bool: bool, visit_f64: f64, visit_i64: i64, visit_u64: u64);
    literals!(visit_i128: i128, visit_u128: u128);

    fn visit_unit<E: Error>(self) -> Result<Shape, E> {
        Ok(Shape::Null)
    }

    fn visit_none<E: Error>(self) -> Result<Shape, E> {
        Ok(Shape::Null)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Shape, E> {
        self.spend(text.len() as u64).map(|()| Shape::Text)
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<Shape, E> {
        if self.is_merge_key(text) { Ok(Shape::MergeKey) } else { self.visit_str(text) }
    }

    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<Shape, A::Error> {
        match tagged.variant::<String>()? {
            (tag, value) if tag == "_binary" => {
                value.newtype_variant_seed(self).map(|_| Shape::Binary)
            }
            // A lone `!` says that a scalar is text, and nothing about a list or a map.
            (tag, value) if tag == "!" => Ok(match value.newtype_variant_seed(self)? {
                shape @ (Shape::List(_) | Shape::Map(_)) => shape,
                _ => Shape::Text,
            }),
            (tag, _) => Err(Error::custom(format!(
                "the tag !{tag} is not supported: quote a value that begins with \"!\""
            ))),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Shape, A::Error> {
        let mut shapes = Vec::new();
        while let Some(shape) = items.next_element_seed(self)? {
            shapes.push(shape);
        }
        Ok(Shape::List(shapes))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Shape, A::Error> {
        let mut shapes = Vec::new();
        while let Some(shape) = entries.next_entry_seed(self, self)? {
            shapes.push(shape);
        }
        Ok(Shape::Map(shapes))
    }
}

struct TreeSeed<'a>(&'a Shape);

impl<'de> DeserializeSeed<'de> for TreeSeed<'_> {
    type Value = Tree;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Tree, D::Error> {
        match self.0 {
            Shape::Binary => String::deserialize(from).map(Tree::Binary),
            Shape::List(shapes) => from.deserialize_seq(Items(shapes)),
            Shape::Literal | Shape::Null => String::deserialize(from).map(Tree::Literal),
            Shape::Map(shapes) => from.deserialize_map(Entries(shapes)),
            Shape::MergeKey | Shape::Text => String::deserialize(from).map(Tree::Text),
        }
    }
}

struct Items<'a>(&'a [Shape]);

impl<'de> Visitor<'de> for Items<'_> {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Tree, A::Error> {
        let mut list = Vec::new();
        for shape in self.0 {
            list.extend(items.next_element_seed(TreeSeed(shape))?);
        }
        Ok(Tree::List(list))
    }
}

struct Entries<'a>(&'a [(Shape, Shape)]);

impl<'de> Visitor<'de> for Entries<'_> {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Tree, A::Error> {
        let mut map = BTreeMap::new();
        let mut merged = None;
        for (key, value) in self.0 {
            // A scalar cannot be merged, so `<<` is an ordinary name in front of one.
            let can_merge = matches!(value, Shape::List(_) | Shape::Map(_) | Shape::Null);
            if !matches!(key, Shape::MergeKey) || !can_merge {
                let Some(name) = Tree::next_name(&mut entries, &map)? else { break };
                map.insert(name, entries.next_value_seed(TreeSeed(value))?);
                continue;
            }

            // Parsers disagree about which of two merge keys wins.
            if merged.is_some() {
                return Err(Error::custom(
                    "duplicate merge key (write `<<: [*a, *b]`, where *a overrides *b)",
                ));
            }
            entries.next_key::<IgnoredAny>()?;
            merged = Some(match entries.next_value_seed(TreeSeed(value))? {
                Tree::List(maps) => maps,
                // A section in which all keys are commented out.
                _ if matches!(value, Shape::Null) => Vec::new(),
                single => vec![single],
            });
        }

        // The map's own keys win, then those of the earlier maps. Nested maps are not combined.
        for defaults in merged.unwrap_or_default() {
            let Tree::Map(defaults) = defaults else {
                return Err(Error::custom("a merge key needs maps, as in `<<: *defaults`"));
            };
            for (name, tree) in defaults {
                map.entry(name).or_insert(tree);
            }
        }
        Ok(Tree::Map(map))
    }
}

/// Fails while the parser is at the name, so that the error has the line of the duplicate.
struct NewName<'a>(&'a BTreeMap<String, Tree>);

impl<'de> DeserializeSeed<'de> for NewName<'_> {
    type Value = String;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<String, D::Error> {
        from.deserialize_str(self)
    }
}

impl Visitor<'_> for NewName<'_> {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name (quote a value that begins with \"{\")")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<String, E> {
        match self.0.contains_key(name) {
            true => Err(E::custom(format!("duplicate key {name:?}"))),
            false => Ok(name.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::trees;

    #[test]
    fn aliases_count_against_the_limit() {
        let text = format!("a: &a {}\nb: [*a, *a, *a]", "x".repeat(1_000));
        assert!(trees(&text, 5_000).is_ok());
        assert!(trees(&text, 4_000).unwrap_err().contains("larger than 4000 bytes"));
    }
}
