//! Writes the schemas of `docs/openapi.yaml` from the types of `src/client/messages/`, and fails if
//! the file differs. With `UPDATE_GOLDENFILES=1` it replaces them.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::borrow::Cow;
use std::fmt::Write;
use std::path::Path;

use quorumd_client::messages;
use schemars::generate::{Contract, SchemaSettings};
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

/// The line after which the file is generated.
const MARK: &str =
    "    # tests/openapi.rs writes the rest from src/client/messages/, and keeps the examples.\n";

/// A type that a path refers to, or that has examples. The types inside it need no entry.
struct Root {
    name: fn() -> Cow<'static, str>,
    define: fn(&mut SchemaGenerator) -> Schema,
    /// Reads an example as this type, and writes it again.
    rewrite: fn(Value) -> serde_json::Result<Value>,
}

macro_rules! roots {
    ($($name:ident)*) => {
        &[$(Root {
            name: <messages::$name as JsonSchema>::schema_name,
            define: SchemaGenerator::subschema_for::<messages::$name>,
            rewrite: |json| serde_json::to_value(serde_json::from_value::<messages::$name>(json)?),
        }),*]
    };
}

const REQUESTS: &[Root] = roots! {
    AccessCheckRequest AcquireRequest BarrierRequest CaFinishRequest CampaignRequest CompactRequest
    Compare DurationText GrantLeaseRequest HexId LeaderRequest MembersRequest Reservation
    ServiceReport TokenRequest TxnOperation TxnRequest WantedMember
};

const ANSWERS: &[Root] = roots! {
    AccessAnswer AccessCheckAnswer BarrierLeaveAnswer BarrierMessage BarrierReadyAnswer BarrierView
    BarriersAnswer CaAnswer ChangeDone CompactAnswer DeleteAnswer ElectionMessage
    AgentsAnswer ClusterAnswer
    ElectionView ElectionsAnswer HeldAnswer KeepaliveAnswer LeadAnswer LeaderAnswer LeaseAnswer
    LeaseMessage LeaveAnswer ListAnswer Timed TimedLockAnswer
    LeaseView LeasesAnswer LockView LocksAnswer MembersAnswer MembersMessage PlaceMessage
    Problem PutAnswer Record ReleaseAnswer ReloadAnswer RestoreAnswer RevokeAnswer StatusAnswer
    JoinView JoinsAnswer
    TokenAnswer TokenView TokensAnswer TxnAnswer WatchEvent WatchMessage LogAnswer
    DiffAnswer JumpsAnswer PrefixLogAnswer
    ForgetAnswer RevokeLeasesAnswer ReportAnswer ServicesAnswer AddressesAnswer TakeoverAnswer
};

#[test]
fn the_schemas_are_those_of_the_types() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/openapi.yaml");
    let present = std::fs::read_to_string(&path).unwrap();
    let description: Value = serde_yaml::from_str(&present).unwrap();

    let mut schemas = generate(ANSWERS, Contract::Serialize, adapt_answer);
    schemas.extend(generate(REQUESTS, Contract::Deserialize, limit_integer));
    // `add_base64` has replaced every reference to it.
    schemas.remove("Bytes");
    // Its own `Serialize` leaves out the other fields after a deletion.
    schemas["WatchEvent"]["required"] = json!(["type"]);
    schemas.iter_mut().for_each(|(name, schema)| qualify_titles(name, schema));
    for Root { name, rewrite, .. } in REQUESTS.iter().chain(ANSWERS) {
        let name = &*name();
        if let Some(examples) = description["components"]["schemas"][name]["examples"].as_array() {
            let examples: Result<Value, _> = examples.iter().cloned().map(rewrite).collect();
            schemas[name]["examples"] =
                examples.unwrap_or_else(|error| panic!("an example of {name}: {error}"));
        }
    }

    let mut wanted = present.split_once(MARK).expect("the file has the mark").0.to_owned() + MARK;
    write_yaml(&mut wanted, "    ", &schemas);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        return std::fs::write(path, wanted).unwrap();
    }
    let difference = present.lines().zip(wanted.lines()).find(|(is, should)| is != should);
    assert!(present == wanted, "run the command at the top of docs/openapi.yaml: {difference:#?}");
}

/// Returns the schemas of `roots` and of all types in them. `own_step` is applied to each part.
fn generate(roots: &[Root], contract: Contract, own_step: fn(&mut Schema)) -> Map<String, Value> {
    let mut settings = SchemaSettings::draft2020_12();
    settings.definitions_path = "/components/schemas".into();
    settings.contract = contract;
    for step in [join_lines, simplify_enum, add_base64, own_step, remove_rust_details] {
        settings = settings.with_transform(RecursiveTransform(step));
    }
    let mut generator = settings.into_generator();
    for root in roots {
        (root.define)(&mut generator);
    }
    generator.take_definitions(true)
}

fn join_lines(schema: &mut Schema) {
    if let Some(Value::String(text)) = schema.get_mut("description") {
        *text = text.replace('\n', " ");
    }
}

/// Gives enums the forms that generators of clients understand best, and leaves out `unknown`
/// where it stands only for the values of a later version.
fn simplify_enum(schema: &mut Schema) {
    fn tag(variant: &Value) -> Option<&str> {
        let mut fields = variant["properties"].as_object().into_iter().flat_map(Map::values);
        variant["const"].as_str().or_else(|| fields.find_map(|field| field["const"].as_str()))
    }
    let Some(Value::Array(mut variants)) = schema.remove("oneOf") else { return };
    let is_sent = |variant: &Value| variant["description"].to_string().contains("This node");
    variants.retain(|variant| tag(variant) != Some("unknown") || is_sent(variant));
    let simpler = if variants.iter().all(|variant| variant["const"].is_string()) {
        let mut text = format!("{}\n", schema.as_value()["description"].as_str().unwrap());
        for variant in &variants {
            let meaning = variant["description"].as_str().unwrap();
            write!(text, "\n- `{}`: {meaning}", tag(variant).unwrap()).unwrap();
        }
        let names: Vec<_> = variants.iter().map(tag).collect();
        json!({"description": text, "type": "string", "enum": names})
    } else if variants.iter().all(|variant| tag(variant).is_some()) {
        variants.iter_mut().for_each(|variant| variant["title"] = tag(variant).into());
        json!({"oneOf": variants})
    } else {
        let mut fields = json!({});
        for variant in &variants {
            let name = variant["required"][0].as_str().unwrap();
            fields[name] = variant["properties"][name].clone();
            fields[name]["description"] = variant["description"].clone();
        }
        json!({
            "type": "object", "properties": fields, "additionalProperties": false,
            "minProperties": 1, "maxProperties": 1,
        })
    };
    schema.ensure_object().extend(simpler.as_object().unwrap().clone());
}

/// Generators name a class after the title of a variant, and several streams have a `leader`.
fn qualify_titles(name: &str, schema: &mut Value) {
    for variant in schema.get_mut("oneOf").and_then(Value::as_array_mut).into_iter().flatten() {
        variant["title"] = format!("{name} {}", variant["title"].as_str().unwrap()).into();
    }
}

/// Describes a field of bytes as two fields, of which either may be present.
fn add_base64(schema: &mut Schema) {
    let is_bytes = |it: &Value| it["$ref"] == "#/components/schemas/Bytes";
    let Some(Value::Object(fields)) = schema.get_mut("properties") else { return };
    let mut names = Vec::new();
    for (name, field) in fields.clone() {
        if is_bytes(&field) {
            fields[&name] = json!({"description": field["description"], "type": "string"});
        } else if is_bytes(&field["anyOf"][0]) {
            fields[&name]["anyOf"][0] = json!({"type": "string"});
        } else {
            continue;
        }
        let text = format!("`{name}` in base64 with padding, for bytes that are not valid UTF-8.");
        let encoded = json!({"description": text, "type": "string", "contentEncoding": "base64"});
        fields.insert(format!("{name}_base64"), encoded);
        names.push(Value::String(name));
    }
    if let Some(Value::Array(required)) = schema.get_mut("required") {
        required.retain(|name| !names.contains(name));
    }
}

/// In a response, a field that may be absent is never null, and later versions may add fields.
fn adapt_answer(schema: &mut Schema) {
    if schema.get("maximum").is_none() && schema.as_value()["minimum"] == 0 {
        schema.remove("minimum");
    }
    schema.ensure_object().retain(|key, value| key != "additionalProperties" || *value != false);
    let required = schema.as_value()["required"].as_array().cloned().unwrap_or_default();
    let Some(Value::Object(fields)) = schema.get_mut("properties") else { return };
    for (_, field) in fields.iter_mut().filter(|(name, _)| !required.contains(&json!(name))) {
        if field["type"][1] == "null" {
            field["type"] = field["type"][0].take();
        } else if field["anyOf"][1]["type"] == "null" {
            field["anyOf"][0]["description"] = field["description"].take();
            *field = field["anyOf"][0].take();
        }
    }
}

/// States the greatest number that a request may contain, unless that is beyond `int64`: generated
/// code that compares with such a number does not compile.
fn limit_integer(schema: &mut Schema) {
    if schema.as_value()["format"] == "uint32" {
        schema.ensure_object().entry("maximum").or_insert(u32::MAX.into());
    }
}

/// Replaces the widths of integers, and removes the defaults with which our client reads older
/// responses. Generators make 32 bits of an integer without a format, and know no unsigned ones.
fn remove_rust_details(schema: &mut Schema) {
    if schema.remove("format").is_some_and(|it| it.as_str().is_some_and(|it| it.contains("int"))) {
        schema.insert("format".to_owned(), "int64".into());
    }
    schema.remove("default");
}

/// Writes YAML with one line for each field and each example, so that a change is a short diff.
fn write_yaml(text: &mut String, indent: &str, object: &Map<String, Value>) {
    let inner = format!("{indent}  ");
    for (key, value) in object {
        write!(text, "{indent}{key}:").unwrap();
        match value {
            Value::Object(part) if key == "properties" || has_parts(part) => {
                text.push('\n');
                write_yaml(text, &inner, part);
            }
            Value::Array(variants) if key == "oneOf" => {
                text.push('\n');
                for variant in variants {
                    let dash = text.len() + indent.len();
                    write_yaml(text, &inner, variant.as_object().unwrap());
                    text.replace_range(dash..=dash, "-");
                }
            }
            Value::Array(examples) if key == "examples" => {
                text.push('\n');
                examples.iter().for_each(|it| writeln!(text, "{indent}- {it}").unwrap());
            }
            Value::String(lines) if lines.contains('\n') => {
                text.push_str(" |-\n");
                for line in lines.lines() {
                    writeln!(text, "{}", format!("{inner}{line}").trim_end()).unwrap();
                }
            }
            _ => writeln!(text, " {value}").unwrap(),
        }
    }
}

fn has_parts(schema: &Map<String, Value>) -> bool {
    ["properties", "oneOf", "enum", "examples"].iter().any(|key| schema.contains_key(*key))
}
