//! Compares `docs/openapi.yaml` with the routes. `tests/openapi.rs` writes its schemas.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

use crate::api::routes::route::{Access, ROUTES};
use crate::sidecar::http::foreign;

/// Returns the description as JSON.
fn description() -> Value {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/openapi.yaml");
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
    let route = |route: &crate::api::routes::route::Route| {
        let access = match route.access {
            Access::Administrator | Access::Rescue => "administrator",
            Access::Anyone => "anyone",
            Access::Rules | Access::Mixed | Access::Supervision => "rules",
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

#[test]
fn each_parameter_of_sibling_routes_names_its_request() {
    let description = description();
    let siblings = ["/v1/lead/", "/v1/elections", "/v1/locks", "/v1/kv", "/v1/watch"];
    let paths = members(&description["paths"]);
    for (path, item) in paths.filter(|(path, _)| siblings.iter().any(|it| path.starts_with(it))) {
        for parameter in members(item).flat_map(|(_, it)| items(&it["parameters"])) {
            let shared = parameter["$ref"].as_str().and_then(|it| description.pointer(&it[1..]));
            let parameter = shared.unwrap_or(parameter);
            let name = parameter["name"].as_str().expect("a parameter has a name");
            if parameter["in"] == "query" && name != "timeout" {
                let advice = foreign::for_parameter(path, name).unwrap_or_default();
                assert!(advice.contains("belongs to"), "{name} of {path} is not in SIBLINGS");
            }
        }
    }
}
