//! Fuzzes the gateway's parsing of request bodies.

use cribwork_fuzz::{Shape, target};
use prost_reflect::MessageDescriptor;

use super::splitter::split;
use super::{json, methods};

/// Parses `text`, and checks that its JSON form parses to the same message. Returns the kind of error, if any.
fn round_trip(descriptor: &MessageDescriptor, text: &[u8]) -> Result<(), String> {
    let kind =
        |words: &str| words.chars().filter(char::is_ascii_lowercase).take(32).collect::<String>();
    let bytes = json::to_protobuf(descriptor.clone(), text).map_err(|it| kind(it.message()))?;
    let mut written = Vec::new();
    json::from_protobuf(descriptor.clone(), bytes.clone().into(), &mut written).unwrap();
    assert_eq!(json::to_protobuf(descriptor.clone(), &written).unwrap(), bytes);
    Ok(())
}

#[test]
fn gateway_requests() {
    let seeds = [
        r#"{"compare":[{"key":"YQ==","target":"MOD","mod_revision":"7"}],"failure":[{"request_range":{"limit":1}}]}"#,
        r#"{"success":[{"request_txn":{"success":[{"request_put":{"value":"-_8","prev_kv":true}}]}}],"x":"\"}"}"#,
        r#"{"create_request":{"key":"YQ==","filters":["NOPUT",1]}} {"cancel_request":{"watch_id":-1}}"#,
        r#"null {"compare":[{"key":[97],"range_end":"Y\nQ==","result":1.0,"version":"1e1"}]}"#,
    ];
    let words = ["{}", "[]", "null", "\\", "\\u0000", "1e19", "\"\"", "9223372036854775808"];
    let descriptors = ["/v3/kv/txn", "/v3/watch"]
        .map(|route| methods::of_route(route).unwrap().descriptor.input());
    // An object with a field takes a tree node of some 700 bytes.
    target("gateway_requests").seeds(seeds).words(words).memory_per_byte(256).run(|bytes| {
        let [whole, pieces] = [usize::MAX, 3].map(|piece_bytes| split(bytes, piece_bytes).ok());
        assert_eq!(whole, pieces);
        let parse = |text: &Vec<u8>| descriptors.each_ref().map(|it| round_trip(it, text));
        Shape::of(&whole.map(|texts| texts.iter().map(parse).max()))
    });
}
