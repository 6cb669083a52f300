//! The filters and tests that quorumd adds or replaces.
//!
//! Those that read the text of a key ignore whitespace around it, such as the line break of
//! `echo 20 | quorumctl put`.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use minijinja::value::{Kwargs, StringInput, ValueKind, from_args};
use minijinja::{Environment, Error, State, Value, filters, tests};
use quorumd_support::yaml::Tree;

use super::refused;
use crate::json_tree::{self, RepeatedNames};

pub(super) fn add_to(environment: &mut Environment<'_>) {
    environment.add_filter("b64decode", from_base64);
    environment.add_filter("b64encode", |text: &str| BASE64_STANDARD.encode(text));
    environment.add_filter("bool", to_bool);
    environment.add_filter("float", to_float);
    environment.add_filter("fromjson", from_json);
    environment.add_filter("indent", indent);
    environment.add_filter("int", to_int);
    environment.add_filter("tojson", |value: Value, indent: Option<Value>, options: Kwargs| {
        filters::tojson(&sorted(value)?, indent, options)
    });
    environment.add_filter("word", to_word);
    environment.add_test("bool", to_bool);
    environment.add_test("sequence", |it: &Value| !it.is_undefined() && tests::is_sequence(it));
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

fn from_base64(text: &str) -> Result<String, Error> {
    // The program `base64` wraps its lines.
    let bytes = BASE64_STANDARD.decode(String::from_iter(text.split_whitespace()));
    let bytes = bytes.map_err(|error| refused(format!("not valid base64: {error}")))?;
    String::from_utf8(bytes).map_err(|_| refused("the result of `b64decode` is no UTF-8 text"))
}

/// Unlike Jinja2, minijinja drops the last line break.
fn indent(
    text: String,
    width: Option<usize>,
    first: Option<bool>,
    blank: Option<bool>,
    options: Kwargs,
) -> Result<Value, Error> {
    let arguments = [Value::from(text + "\n")];
    let (text,): (StringInput<'_>,) = from_args(&arguments)?;
    filters::indent(text, width, first, blank, options)
}

/// Returns a copy in which all maps are sorted by name.
fn sorted(value: Value) -> Result<Value, Error> {
    match value.kind() {
        ValueKind::Iterable | ValueKind::Seq => value.try_iter()?.map(sorted).collect(),
        ValueKind::Map => {
            let pair = |name: Value| Ok((name.clone(), sorted(value.get_item(&name)?)?));
            let pairs: Result<BTreeMap<_, _>, Error> = value.try_iter()?.map(pair).collect();
            pairs.map(Value::from_pairs)
        }
        _ => Ok(value),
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
