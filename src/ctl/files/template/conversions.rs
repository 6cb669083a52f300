//! The filters that convert the text of a key: `bool`, `int`, `float`, `fromjson` and `word`.
//!
//! All ignore whitespace around the text, such as the line break of `echo 20 | quorumctl put`.

use minijinja::value::Kwargs;
use minijinja::{Environment, Error, State, Value, filters};
use quorumd_support::yaml::Tree;

use super::refused;
use crate::json_tree::{self, RepeatedNames};

pub(super) fn add_to(environment: &mut Environment<'_>) {
    environment.add_filter("bool", to_bool);
    environment.add_filter("float", to_float);
    environment.add_filter("fromjson", from_json);
    environment.add_filter("int", to_int);
    environment.add_filter("word", to_word);
}

pub(super) fn parse_bool(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "1" => Some(true),
        "false" | "f" | "no" | "n" | "off" | "0" | "" => Some(false),
        _ => None,
    }
}

fn to_bool(state: &State<'_, '_>, value: &Value) -> Result<bool, Error> {
    let Some(text) = value.as_str() else { return filters::bool(state, value) };
    parse_bool(text).ok_or_else(|| refused("`bool` needs true, false, yes, no, on, off, 1 or 0"))
}

fn to_int(
    state: &State<'_, '_>,
    value: &Value,
    default: Option<Value>,
    base: Option<u32>,
    options: Kwargs,
) -> Result<Value, Error> {
    let number = filters::int(state, &trimmed(value), default, base, options)?;
    // minijinja returns the nearest integer that it has.
    match i128::try_from(number.clone()) {
        Ok(i128::MIN | i128::MAX) => Err(too_large()),
        _ => Ok(number),
    }
}

fn to_float(
    state: &State<'_, '_>,
    value: &Value,
    default: Option<Value>,
    options: Kwargs,
) -> Result<Value, Error> {
    filters::float(state, &trimmed(value), default, options)
}

fn trimmed(value: &Value) -> Value {
    value.as_str().map_or_else(|| value.clone(), |text| text.trim().into())
}

fn to_word(text: &str) -> Result<String, Error> {
    let word = text.trim();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-:/@%+[]".contains(&byte);
    match !word.is_empty() && word.bytes().all(is_plain) {
        true => Ok(word.to_owned()),
        false => Err(refused("a value is not a single plain word")),
    }
}

pub(super) fn from_json(text: &str) -> Result<Value, Error> {
    let trees = json_tree::trees(text.trim_start_matches('\u{feff}'), RepeatedNames::LastWins);
    let trees = trees.map_err(|error| refused(format!("not valid JSON: {error}")))?;
    match <[Tree; 1]>::try_from(trees) {
        Ok([tree]) => from_tree(tree),
        Err(trees) => Err(refused(format!("not valid JSON: {} values, not one", trees.len()))),
    }
}

fn from_tree(tree: Tree) -> Result<Value, Error> {
    match tree {
        Tree::Binary(text) | Tree::Text(text) => Ok(Value::from(text)),
        Tree::List(items) => items.into_iter().map(from_tree).collect(),
        Tree::Literal(spelling) => from_literal(&spelling).ok_or_else(too_large),
        Tree::Map(map) => {
            let pairs = map.into_iter().map(|(name, tree)| from_tree(tree).map(|it| (name, it)));
            Ok(Value::from_pairs(pairs.collect::<Result<Vec<_>, Error>>()?))
        }
    }
}

fn from_literal(spelling: &str) -> Option<Value> {
    match spelling {
        "null" => Some(Value::from(())),
        "true" | "false" => Some(Value::from(spelling == "true")),
        _ if spelling.contains(['.', 'e', 'E']) => spelling.parse::<f64>().ok().map(Value::from),
        _ => match spelling.parse::<i64>() {
            Ok(small) => Some(Value::from(small)),
            Err(_) => spelling.parse::<i128>().ok().map(Value::from),
        },
    }
}

fn too_large() -> Error {
    refused("an integer does not fit into 128 bits")
}
