//! Reads the output of `consul kv export`, `etcdctl get -w json` and `quorumctl list -o json`.
//!
//! These name whole keys. Each is recognized by fields that an export cannot have, because all
//! values of an export are text.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorumd_support::yaml::Tree;

use super::keys::{Skip, shown};
use super::source::Source;

type Fields = BTreeMap<String, Tree>;

pub(super) fn is_etcd(fields: &Fields) -> bool {
    let is_known = |name: &String| matches!(name.as_str(), "count" | "header" | "kvs" | "more");
    matches!(fields.get("header"), Some(Tree::Map(header)) if header.contains_key("revision"))
        && fields.keys().all(is_known)
}

pub(super) fn is_listed(fields: &Fields) -> bool {
    (fields.contains_key("key") || fields.contains_key("key_base64"))
        && matches!(fields.get("mod_revision"), Some(Tree::Literal(_)))
}

/// Reads the array of Consul, or the one that `jq --slurp` makes of `quorumctl list`.
pub(super) fn read_records(records: &[Tree], source: &mut Source) -> Result<(), String> {
    for (number, record) in (1..).zip(records) {
        match record {
            Tree::Map(fields) if is_consul(fields) => read_consul(fields, source),
            Tree::Map(fields) if is_listed(fields) && has_own_lease_field(fields) => {
                read_listed(fields, source)
            }
            _ => Err("expected \"key\" and \"value\", as in `consul kv export`".into()),
        }
        .map_err(|error| format!("item {number} of the list: {error}"))?;
    }
    Ok(())
}

/// A file that was written by hand for `consul kv import` often has no flags.
fn is_consul(fields: &Fields) -> bool {
    let is_known =
        |name: &String| matches!(name.as_str(), "key" | "namespace" | "partition" | "value");
    fields.contains_key("flags") || fields.keys().all(is_known)
}

/// The records of etcd look like ours, but are in base64. Their lease is absent or a number.
fn has_own_lease_field(fields: &Fields) -> bool {
    match fields.get("lease") {
        Some(Tree::Literal(text)) => text == "null",
        lease => lease.is_some(),
    }
}

fn read_consul(fields: &Fields, source: &mut Source) -> Result<(), String> {
    let key = plain(fields, "key")?.ok_or("\"key\" is missing")?;
    if !fields.contains_key("value") {
        return Err(format!("{} has no \"value\"", shown(&key)));
    }
    let value = encoded(fields, "value")?.unwrap_or_default();

    // Other programs write such records with plain values, and "8080" is valid base64 too.
    if !fields.contains_key("flags") && !is_text(&value) {
        return Err(format!(
            "the value of {} is not text in base64: encode it, or add \"flags\": 0 if it is \
             binary data from Consul",
            shown(&key)
        ));
    }

    if is_set(fields, "flags") {
        source.dropped_flags += 1;
    }
    match key.ends_with(b"/") && value.is_empty() {
        true => source.skip(key, Skip::Folder),
        false => source.add(key, value),
    }
}

fn is_text(value: &[u8]) -> bool {
    let is_binary = |letter: char| letter.is_control() && !letter.is_ascii_whitespace();
    str::from_utf8(value).is_ok_and(|text| !text.contains(is_binary))
}

pub(super) fn read_etcd(fields: &Fields, source: &mut Source) -> Result<(), String> {
    if is_set(fields, "more") {
        return Err("the output of etcdctl is incomplete: run it without --limit".to_owned());
    }
    let records = match fields.get("kvs") {
        Some(Tree::List(records)) => records.as_slice(),
        None if !is_set(fields, "count") => return Ok(()),
        _ => return Err("the output of etcdctl has no list \"kvs\"".to_owned()),
    };
    let mut has_values = records.is_empty();
    for record in records {
        let Tree::Map(fields) = record else { return Err("\"kvs\" must contain maps".to_owned()) };
        let key = encoded(fields, "key")?.ok_or("an item of \"kvs\" has no \"key\"")?;
        // etcdctl leaves out an empty value.
        let value = encoded(fields, "value").map_err(|it| format!("{}: {it}", shown(&key)))?;
        has_values |= value.is_some();
        add_unless_leased(fields, key, value.unwrap_or_default(), source)?;
    }
    match has_values {
        true => Ok(()),
        false => Err("no key has a value: run etcdctl without --keys-only".to_owned()),
    }
}

pub(super) fn read_listed(fields: &Fields, source: &mut Source) -> Result<(), String> {
    let key = plain(fields, "key")?.or(encoded(fields, "key_base64")?);
    let key = key.ok_or("\"key\" is missing")?;
    match plain(fields, "value")?.or(encoded(fields, "value_base64")?) {
        Some(value) => add_unless_leased(fields, key, value, source),
        None => Err(format!("{} has no value: list the keys without --keys-only", shown(&key))),
    }
}

fn add_unless_leased(
    fields: &Fields,
    key: Bytes,
    value: Bytes,
    source: &mut Source,
) -> Result<(), String> {
    if is_set(fields, "lease") { source.skip(key, Skip::Leased) } else { source.add(key, value) }
}

fn is_set(fields: &Fields, name: &str) -> bool {
    !matches!(text(fields, name), Ok(None | Some("0" | "false")))
}

fn text<'a>(fields: &'a Fields, name: &str) -> Result<Option<&'a str>, String> {
    match fields.get(name) {
        None => Ok(None),
        Some(Tree::Literal(text)) if text == "null" => Ok(None),
        Some(Tree::Literal(text) | Tree::Text(text)) => Ok(Some(text)),
        Some(_) => Err(format!("\"{name}\" must be text")),
    }
}

fn plain(fields: &Fields, name: &str) -> Result<Option<Bytes>, String> {
    Ok(text(fields, name)?.map(|text| Bytes::copy_from_slice(text.as_bytes())))
}

fn encoded(fields: &Fields, name: &str) -> Result<Option<Bytes>, String> {
    text(fields, name)?.map(decode).transpose().map_err(|error| format!("\"{name}\": {error}"))
}

/// Decodes base64, which YAML writers and base64(1) break into lines.
pub(super) fn decode(text: &str) -> Result<Bytes, &'static str> {
    let joined: String = text.split_ascii_whitespace().collect();
    STANDARD.decode(joined).map(Bytes::from).map_err(|_| "invalid base64")
}
