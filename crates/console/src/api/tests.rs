//! Checks `openapi.json` against the router and the rules.

use std::collections::BTreeSet;

use cribwork_auth::rules::{CONSOLE_ROUTES, Rule};
use serde_json::Value;

use super::{OPENAPI, table};

/// Each operation, with its method and path.
fn operations() -> Vec<(String, Value)> {
    let document: Value = serde_json::from_str(OPENAPI).unwrap();
    let mut found = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            found.push((format!("{} {path}", method.to_uppercase()), operation.clone()));
        }
    }
    found
}

#[test]
fn the_document_describes_exactly_the_routes() {
    let described = operations().into_iter().filter(|(_, it)| it["tags"][0] == "cluster");
    let described: BTreeSet<_> = described.map(|(route, _)| route).collect();
    let served: BTreeSet<_> =
        table().iter().map(|(method, path, _)| format!("{method} {path}")).collect();
    assert_eq!(described, served);
}

#[test]
fn the_document_states_the_rule_of_each_route() {
    let right = |rule: Rule| match rule {
        Rule::Open | Rule::Connected => "none".to_owned(),
        Rule::Cluster(right) => format!("{right:?}").to_lowercase(),
        other => format!("{other:?}").to_lowercase(),
    };
    let enforced: BTreeSet<_> = CONSOLE_ROUTES
        .iter()
        .filter(|(_, path, _)| path.starts_with("/api/"))
        .map(|(method, path, rule)| format!("{method} {path} {}", right(*rule)))
        .collect();
    let described: BTreeSet<_> = operations()
        .iter()
        .map(|(route, it)| format!("{route} {}", it["x-right"].as_str().unwrap()))
        .collect();
    assert_eq!(described, enforced);
}
