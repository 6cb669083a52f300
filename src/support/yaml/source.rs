//! Turns YAML text into a tree in which the line and column of each node can be found.
//!
//! The YAML library only reports the position of an *error*, not the positions of valid values. So
//! the position of a node is found by reading the text again and failing on purpose at that node.
//! This is slower than a scanner of our own, but it happens only when an error is reported. It also
//! always agrees with the library about quotes, anchors and indentation.
//!
//! The library does not report how a number was spelled either, so a second reading asks it for the
//! text of each number and truth value.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;

use serde::de::{
    DeserializeSeed, EnumAccess, Error as _, MapAccess, SeqAccess, VariantAccess as _, Visitor,
};

/// Maximum number of nodes in one file. Aliases can turn a short text into a large tree ("billion
/// laughs").
const NODES_MAX: usize = 100_000;
/// Maximum size of the text in all nodes together, in bytes. Many aliases can refer to one long
/// text.
const TEXT_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Identifies one node of a tree: its number in the order in which the parser reads the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeIndex(usize);

/// One value of the file.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    pub at: NodeIndex,
    pub value: Value,
    /// The spelling of a number or truth value, such as `1.10` or `0x10`.
    spelling: Option<String>,
}

impl Node {
    /// Returns a single value as it was written, whichever type YAML gives it.
    pub fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) => Some(text),
            _ => self.spelling.as_deref(),
        }
    }

    /// Returns the numbers and truth values of this tree.
    fn into_spelled(self) -> BTreeMap<NodeIndex, Value> {
        let mut spelled = BTreeMap::new();
        let mut ahead = vec![self];
        while let Some(Self { at, value, .. }) = ahead.pop() {
            match value {
                Value::Bool(_) | Value::Float(_) | Value::Integer(_) => {
                    spelled.insert(at, value);
                }
                Value::List(items) => ahead.extend(items),
                Value::Map(pairs) => ahead.extend(pairs.into_iter().flat_map(<[_; 2]>::from)),
                Value::Null | Value::Text(_) => {}
            }
        }
        spelled
    }
}

/// The value of a node, with the types of YAML.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Bool(bool),
    Float(f64),
    Integer(i128),
    List(Vec<Node>),
    Map(Vec<(Node, Node)>),
    Null,
    Text(String),
}

impl Value {
    /// Returns the type as it appears in error messages.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Bool(_) => "true or false",
            Self::Float(_) | Self::Integer(_) => "a number",
            Self::List(_) => "a list",
            Self::Map(_) => "a section",
            Self::Null => "nothing",
            Self::Text(_) => "text",
        }
    }
}

/// A line and a column; both start at 1.
pub type LineColumn = (usize, usize);

/// Returns the tree of `text`. If the text is not valid YAML, returns the position and the reason.
pub fn parse(text: &str) -> Result<Node, (LineColumn, String)> {
    let first = read(text, None, &BTreeMap::new());
    first.and_then(|tree| read(text, None, &tree.into_spelled())).map_err(|error| {
        let place = error.location().map_or((1, 1), |l| (l.line(), l.column()));
        let suffix = format!(" at line {} column {}", place.0, place.1);
        (place, format!("not valid YAML: {}", error.to_string().replacen(&suffix, "", 1)))
    })
}

/// Returns the line and column of `place` in `text`.
pub fn locate(text: &str, place: NodeIndex) -> LineColumn {
    match read(text, Some(place), &BTreeMap::new()) {
        Ok(_) => (1, 1),
        Err(error) => error.location().map_or((1, 1), |l| (l.line(), l.column())),
    }
}

fn read(
    text: &str,
    stop_at: Option<NodeIndex>,
    spelled: &BTreeMap<NodeIndex, Value>,
) -> Result<Node, serde_yaml::Error> {
    let count = Cell::new(0);
    let text_bytes = Cell::new(0);
    NodeSeed { count: &count, text_bytes: &text_bytes, stop_at, spelled }
        .deserialize(serde_yaml::Deserializer::from_str(text))
}

/// Reads one node. Fails at the node `stop_at`.
#[derive(Clone, Copy)]
struct NodeSeed<'a> {
    count: &'a Cell<usize>,
    text_bytes: &'a Cell<usize>,
    stop_at: Option<NodeIndex>,
    /// The values of the nodes whose spelling is wanted.
    spelled: &'a BTreeMap<NodeIndex, Value>,
}

impl<'de> DeserializeSeed<'de> for NodeSeed<'_> {
    type Value = Node;

    fn deserialize<D: serde::Deserializer<'de>>(self, from: D) -> Result<Node, D::Error> {
        let at = NodeIndex(self.count.get());
        self.count.set(at.0 + 1);
        let visitor = NodeVisitor { seed: self, at };
        let Some(value) = self.spelled.get(&at).cloned() else {
            return Ok(Node { at, value: from.deserialize_any(visitor)?, spelling: None });
        };
        match from.deserialize_str(visitor)? {
            Value::Text(text) => Ok(Node { at, value, spelling: Some(text) }),
            _ => Err(D::Error::custom("a number has no spelling")),
        }
    }
}

struct NodeVisitor<'a> {
    seed: NodeSeed<'a>,
    at: NodeIndex,
}

impl NodeVisitor<'_> {
    fn check_node<E: serde::de::Error>(&self) -> Result<(), E> {
        if self.seed.stop_at == Some(self.at) {
            return Err(E::custom("this is the place"));
        }
        if self.at.0 >= NODES_MAX {
            return Err(E::custom(format!("more than {NODES_MAX} values")));
        }
        Ok(())
    }

    fn checked<E: serde::de::Error>(&self, value: Value) -> Result<Value, E> {
        self.check_node().map(|()| value)
    }
}

/// Reads the node behind its tag.
impl<'de> DeserializeSeed<'de> for NodeVisitor<'_> {
    type Value = Value;

    fn deserialize<D: serde::Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for NodeVisitor<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a value without a tag")
    }

    fn visit_bool<E: serde::de::Error>(self, value: bool) -> Result<Value, E> {
        self.checked(Value::Bool(value))
    }

    fn visit_i64<E: serde::de::Error>(self, value: i64) -> Result<Value, E> {
        self.checked(Value::Integer(i128::from(value)))
    }

    fn visit_u64<E: serde::de::Error>(self, value: u64) -> Result<Value, E> {
        self.checked(Value::Integer(i128::from(value)))
    }

    fn visit_i128<E: serde::de::Error>(self, value: i128) -> Result<Value, E> {
        self.checked(Value::Integer(value))
    }

    fn visit_u128<E: serde::de::Error>(self, value: u128) -> Result<Value, E> {
        self.checked(i128::try_from(value).map_or(Value::Float(f64::INFINITY), Value::Integer))
    }

    fn visit_f64<E: serde::de::Error>(self, value: f64) -> Result<Value, E> {
        self.checked(Value::Float(value))
    }

    fn visit_str<E: serde::de::Error>(self, value: &str) -> Result<Value, E> {
        let bytes = self.seed.text_bytes.get() + value.len();
        self.seed.text_bytes.set(bytes);
        if bytes > TEXT_BYTES_MAX {
            return Err(E::custom(format!("more than {TEXT_BYTES_MAX} bytes of text")));
        }
        self.checked(Value::Text(value.to_owned()))
    }

    fn visit_unit<E: serde::de::Error>(self) -> Result<Value, E> {
        self.checked(Value::Null)
    }

    fn visit_none<E: serde::de::Error>(self) -> Result<Value, E> {
        self.checked(Value::Null)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<Value, A::Error> {
        // A lone `!` says that a scalar is text, and nothing about a list or a map.
        match tagged.variant::<String>()? {
            (tag, node) if tag == "!" => match node.newtype_variant_seed(self)? {
                Value::Bool(_) | Value::Float(_) | Value::Integer(_) | Value::Null => {
                    Err(A::Error::custom("put the text after `!` in quotes"))
                }
                value => Ok(value),
            },
            _ => Err(A::Error::custom("tags (`!name`) are not used in this file")),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        self.check_node()?;
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(self.seed)? {
            list.push(item);
        }
        Ok(Value::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut pairs: A) -> Result<Value, A::Error> {
        self.check_node()?;
        let mut map = Vec::new();
        while let Some(key) = pairs.next_key_seed(self.seed)? {
            map.push((key, pairs.next_value_seed(self.seed)?));
        }
        Ok(Value::Map(map))
    }
}
