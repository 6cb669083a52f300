//! Compares `docs/openapi.yaml` with the routes and the JSON types, so that the file describes what
//! the daemon does.
//!
//! To describe a new field, add it to the schema of its type, and to an example there.

use std::collections::BTreeSet;
use std::path::Path;

use serde::de::value::Error as NamesError;
use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor};
use serde::{Serialize, forward_to_deserialize_any};
use serde_json::Value;

use super::http::route::{Access, ROUTES};
use super::types;

/// Returns the description as JSON.
fn description() -> Value {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/openapi.yaml");
    let text = std::fs::read_to_string(path).expect("the description can be read");
    serde_yaml::from_str(&text).expect("the description is valid YAML")
}

/// Returns the members of a JSON object. An absent object has none.
fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Returns the items of a JSON list. An absent list has none.
fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Replaces the name of each path parameter, because the table of routes has its own names.
fn without_names(path: &str) -> String {
    let segments = path.split('/').map(|part| if part.starts_with('{') { "{}" } else { part });
    segments.collect::<Vec<_>>().join("/")
}

#[test]
fn the_description_has_exactly_the_routes_of_the_daemon() {
    let description = description();
    let mut described = BTreeSet::new();
    for (path, item) in members(&description["paths"]) {
        for (method, operation) in members(item).filter(|(name, _)| *name != "parameters") {
            let access = operation["x-access"].as_str().unwrap_or("no x-access").to_owned();
            described.insert((without_names(path), method.to_uppercase(), access));
        }
    }
    let route = |route: &super::http::route::Route| {
        let access = match route.access {
            Access::Administrator => "administrator",
            Access::Anyone => "anyone",
            Access::Rules => "rules",
        };
        (without_names(route.pattern), route.method.to_string(), access.to_owned())
    };
    assert_eq!(described, ROUTES.iter().map(route).collect());
}

#[test]
fn every_reference_leads_to_a_component() {
    fn check(description: &Value, value: &Value) {
        if let Some(reference) = value.get("$ref").and_then(Value::as_str) {
            let target = reference.strip_prefix('#').and_then(|path| description.pointer(path));
            assert!(target.is_some(), "{reference} does not exist");
        }
        members(value).for_each(|(_, member)| check(description, member));
        items(value).iter().for_each(|item| check(description, item));
    }
    let description = description();
    check(&description, &description);
}

/// A deserializer that only finds out which names a type accepts: the fields of a struct, or the
/// variants of an enum.
#[derive(Default)]
struct Names(Option<&'static [&'static str]>);

impl<'de> Deserializer<'de> for &mut Names {
    type Error = NamesError;

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, NamesError> {
        Err(NamesError::custom("this type has no fixed names"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        _visitor: V,
    ) -> Result<V::Value, NamesError> {
        self.0 = Some(fields);
        Err(NamesError::custom("the names are known"))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        variants: &'static [&'static str],
        _visitor: V,
    ) -> Result<V::Value, NamesError> {
        self.0 = Some(variants);
        Err(NamesError::custom("the names are known"))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct map identifier ignored_any
    }
}

/// Collects the names of the properties and values that a schema describes. With `description`, the
/// names in referenced schemas too.
fn described<'a>(schema: &'a Value, description: Option<&'a Value>, names: &mut BTreeSet<&'a str>) {
    names.extend(members(&schema["properties"]).map(|(name, _)| name.as_str()));
    names.extend(items(&schema["enum"]).iter().filter_map(Value::as_str));
    for part in items(&schema["allOf"]).iter().chain(items(&schema["oneOf"])) {
        described(part, description, names);
    }
    if let (Some(description), Some(reference)) = (description, schema["$ref"].as_str()) {
        let target = description.pointer(reference.trim_start_matches('#'));
        described(target.expect("another test checks references"), Some(description), names);
    }
}

/// Compares the schema of a type with the type.
fn check<T: Serialize + DeserializeOwned>(name: &str, schema: &Value, description: &Value) {
    let (mut own, mut all) = (BTreeSet::new(), BTreeSet::new());
    described(schema, None, &mut own);
    described(schema, Some(description), &mut all);

    let mut accepted = Names::default();
    let _ = T::deserialize(&mut accepted);
    if let Some(accepted) = accepted.0 {
        // `unknown` stands for the values of a later version.
        let accepted = accepted.iter().copied().filter(|name| *name != "unknown");
        assert_eq!(own, accepted.collect(), "the schema {name} differs from the type");
    }

    let examples = items(&schema["examples"]);
    assert!(!examples.is_empty(), "the schema {name} has no examples");
    for example in examples {
        let value: T = serde_json::from_value(example.clone())
            .unwrap_or_else(|error| panic!("{name}: {error} in the example {example}"));
        let json = serde_json::to_value(&value).expect("the types of the API can be serialized");
        assert_eq!(&json, example, "the type {name} writes this example differently");
    }
    if schema["enum"].is_null() {
        let keys = examples.iter().flat_map(members).map(|(key, _)| key.as_str());
        let keys: BTreeSet<&str> = keys.collect();
        let missing: Vec<_> = own.difference(&keys).collect();
        assert!(missing.is_empty(), "no example of {name} contains {missing:?}");
        let unknown: Vec<_> = keys.difference(&all).collect();
        assert!(unknown.is_empty() || all.is_empty(), "{name} does not describe {unknown:?}");
    }
}

/// The function that compares a schema with its type.
type Check = fn(&str, &Value, &Value);

macro_rules! types {
    ($($name:ident)*) => { &[$((stringify!($name), check::<types::$name>)),*] };
}

/// All types of the API. Each has a schema with the same name.
#[rustfmt::skip]
const TYPES: &[(&str, Check)] = types! {
    AccessAnswer AccessCheckAnswer AccessCheckRequest AccessRight AccessRuleView AccessSubject
    AcquireRequest Applied BarrierLeaveAnswer BarrierMessage BarrierReadyAnswer BarrierRequest
    BarrierView BarriersAnswer Bind CaAnswer CaFinishRequest CaMemberView CaPhase
    CampaignRequest CertificateView ChangeDone ChangePhase ClusterAnswer ClusterMemberView Code
    CompactAnswer CompactRequest Compare CompareOp
    DeleteAnswer DurationText ElectionMessage ElectionView ElectionsAnswer EndReason Field
    GrantLeaseRequest HealthNote HeldAnswer HexId Incarnation KeepaliveAnswer KeyName
    LeaderAnswer LeaderRequest LeaseAnswer LeaseMessage LeaseState LeaseView LeasesAnswer
    LinkView ListAnswer LockView LocksAnswer MemberAddress MemberRole MemberView MembersAnswer
    MembersMessage MembersRequest Mode NewcomerView NodeRole NodeState PastHolder Place PlaceMessage
    Problem PutAnswer Record ReleaseAnswer ReloadAnswer Reservation RestoreAnswer RevokeAnswer
    Revoker RoleAfterChange SnapshotView StatusAnswer StorageView TokenAnswer TokenPhase
    TokenRequest TokenView TokensAnswer TxnAnswer TxnOperation TxnRequest TxnResult WantedMember
    WatchEvent WatchEventKind WatchMessage
};

#[test]
fn schemas_describe_exactly_the_json_types() {
    let description = description();
    let schemas = &description["components"]["schemas"];
    for (name, check) in TYPES {
        check(name, &schemas[name], &description);
    }
}

#[test]
fn every_json_type_has_a_schema() {
    let description = description();
    let schemas = members(&description["components"]["schemas"]).map(|(name, _)| name.as_str());
    // `Number` describes the numbers in a query.
    let types: BTreeSet<&str> = TYPES.iter().map(|(name, _)| *name).chain(["Number"]).collect();
    assert_eq!(schemas.collect::<BTreeSet<_>>(), types);

    // These types are errors, or parts of other types.
    let without_schema = ["DurationTextError", "Operand", "Target"];
    let exported = include_str!("../messages/mod.rs").split_once("pub use").expect("the exports").1;
    let words = exported.split(|letter: char| !letter.is_ascii_alphanumeric());
    for name in words.filter(|word| word.starts_with(|first: char| first.is_ascii_uppercase())) {
        let has_schema = types.contains(name) || without_schema.contains(&name);
        assert!(has_schema, "add {name} to `TYPES` and to docs/openapi.yaml");
    }
}
