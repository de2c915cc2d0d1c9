//! The test vectors that the Python and Go clients also use.

use serde_json::Value;

use crate::KeyRange;
use crate::tuple::{Element, Subspace, pack, unpack};

fn section(name: &str) -> Vec<Value> {
    let all: Value =
        serde_json::from_str(include_str!("../../../../clients/vectors.json")).unwrap();
    let vectors = all[name].as_array().unwrap().clone();
    assert!(!vectors.is_empty());
    vectors
}

fn bytes(text: &Value) -> Vec<u8> {
    hex::decode(text.as_str().unwrap()).unwrap()
}

fn element(json: &Value) -> Element<'static> {
    let Some((kind, value)) = json.as_object().and_then(|it| it.iter().next()) else {
        return Element::Nil;
    };
    let text = || value.as_str().unwrap();
    match kind.as_str() {
        "bool" => Element::Bool(value.as_bool().unwrap()),
        "int" => Element::Int(text().parse().unwrap()),
        "bytes" => Element::Bytes(bytes(value).into()),
        "string" => Element::String(text().to_owned().into()),
        "float" => Element::Float(f32::from_be_bytes(bytes(value).try_into().unwrap())),
        "double" => Element::Double(f64::from_be_bytes(bytes(value).try_into().unwrap())),
        "uuid" => Element::Uuid(text().parse().unwrap()),
        "tuple" => Element::Tuple(value.as_array().unwrap().iter().map(element).collect()),
        _ => panic!("{json}"),
    }
}

fn packed(vector: &Value) -> Vec<u8> {
    // An `Element` has no room for the largest integers.
    let part = |json: &Value| match json["int"].as_str().and_then(|it| it.parse::<u64>().ok()) {
        Some(number) => pack(&(number,)),
        None => pack(&(element(json),)),
    };
    vector["elements"].as_array().unwrap().iter().flat_map(part).collect()
}

#[test]
fn tuples_and_their_ranges_match() {
    for vector in section("tuples") {
        assert_eq!(packed(&vector), bytes(&vector["packed"]), "{vector}");
    }
    for vector in section("ranges") {
        let range = Subspace::from_bytes(packed(&vector)).range();
        assert_eq!(range, (bytes(&vector["start"]), bytes(&vector["end"])), "{vector}");
    }
}

#[test]
fn prefixes_end_alike_and_invalid_tuples_are_refused() {
    for vector in section("prefixes") {
        assert_eq!(
            KeyRange::prefix(bytes(&vector["prefix"])).end,
            bytes(&vector["end"]),
            "{vector}"
        );
    }
    for vector in section("invalid") {
        assert!(unpack::<Vec<Element<'_>>>(&bytes(&vector)).is_err(), "{vector}");
    }
}
