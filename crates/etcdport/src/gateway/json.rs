//! Converts between protobuf and its JSON mapping, with the field names of the `.proto` files.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::encoding::{DecodeContext, decode_key, decode_varint, skip_field};
use prost::{DecodeError, Message};
use prost_reflect::{
    DeserializeOptions, DynamicMessage, FieldDescriptor, MessageDescriptor, SerializeOptions,
};
use serde::ser::{Error, Serialize, SerializeMap, Serializer};
use tonic::Status;

use super::lenient;

/// A larger response is converted one nested message at a time. Decoded as a whole, a list of short keys would take
/// thirty times its size.
const WHOLE_BYTES_MAX: usize = 64 * 1024;
/// Length limit of the parser's message, which may quote the request.
const REASON_CHARS_MAX: usize = 256;

const READING: DeserializeOptions = DeserializeOptions::new().deny_unknown_fields(false);
const WRITING: SerializeOptions = SerializeOptions::new().use_proto_field_name(true);

/// Encodes the JSON object `text` as a message of the type `descriptor`.
pub(super) fn to_protobuf(descriptor: MessageDescriptor, text: &[u8]) -> Result<Vec<u8>, Status> {
    let mut parser = serde_json::Deserializer::from_slice(text);
    let parsed =
        DynamicMessage::deserialize_with_options(descriptor.clone(), &mut parser, &READING);
    // Only an unusual request is parsed twice.
    let parsed = parsed.or_else(|_| {
        let mut value: serde_json::Value = serde_json::from_slice(text)?;
        lenient::normalise(&descriptor, &mut value);
        DynamicMessage::deserialize_with_options(descriptor, value, &READING)
    });
    match parsed {
        Ok(message) => Ok(message.encode_to_vec()),
        Err(error) => {
            let why: String = error.to_string().chars().take(REASON_CHARS_MAX).collect();
            Err(Status::invalid_argument(format!("malformed JSON request: {why}")))
        }
    }
}

/// Appends the JSON form of the encoded message `bytes` to `text`.
pub(super) fn from_protobuf(
    descriptor: MessageDescriptor,
    bytes: Bytes,
    text: &mut Vec<u8>,
) -> Result<(), Status> {
    serde_json::to_writer(text, &Encoded { descriptor, bytes })
        .map_err(|error| Status::internal(format!("cannot write the response as JSON: {error}")))
}

/// A message that is decoded only while it is serialised.
struct Encoded {
    descriptor: MessageDescriptor,
    bytes: Bytes,
}

/// The nested messages of a message, by field number.
type Nested = BTreeMap<u32, (FieldDescriptor, Vec<Encoded>)>;

impl Encoded {
    /// Decodes the scalar fields, and returns the nested messages undecoded.
    fn split(&self) -> Result<(DynamicMessage, Nested), DecodeError> {
        let (mut scalars, mut nested) =
            (DynamicMessage::new(self.descriptor.clone()), Nested::new());
        let mut rest = &self.bytes[..];
        while !rest.is_empty() {
            let from_key = rest;
            let (number, wire_type) = decode_key(&mut rest)?;
            let from_value = rest;
            skip_field(wire_type, number, &mut rest, DecodeContext::default())?;
            let Some(field) = self.descriptor.get_field(number) else { continue };
            match field.kind().as_message().cloned() {
                None => scalars.merge(&from_key[..from_key.len() - rest.len()])?,
                Some(descriptor) => {
                    let mut value = &from_value[..from_value.len() - rest.len()];
                    decode_varint(&mut value)?;
                    let message = Self { descriptor, bytes: self.bytes.slice_ref(value) };
                    nested.entry(number).or_insert((field, Vec::new())).1.push(message);
                }
            }
        }
        Ok((scalars, nested))
    }
}

impl Serialize for Encoded {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        if self.bytes.len() <= WHOLE_BYTES_MAX {
            let message = DynamicMessage::decode(self.descriptor.clone(), self.bytes.clone());
            return message.map_err(S::Error::custom)?.serialize_with_options(output, &WRITING);
        }
        let (scalars, nested) = self.split().map_err(S::Error::custom)?;
        let scalars = scalars.serialize_with_options(serde_json::value::Serializer, &WRITING);
        let scalars = scalars.map_err(S::Error::custom)?;
        let mut object = output.serialize_map(None)?;
        for (field, messages) in nested.values() {
            match field.is_list() {
                true => object.serialize_entry(field.name(), messages)?,
                false => object.serialize_entry(field.name(), &messages.last())?,
            }
        }
        for (name, value) in scalars.as_object().into_iter().flatten() {
            object.serialize_entry(name, value)?;
        }
        object.end()
    }
}

#[cfg(test)]
mod tests {
    use cribwork_proto::etcd::etcdserverpb::compare::{CompareTarget, TargetUnion};
    use cribwork_proto::etcd::etcdserverpb::{LeaseGrantRequest, TxnRequest};
    use serde_json::{Value, json};
    use tonic::Code;

    use super::super::methods::of_route;
    use super::*;

    fn request<M: Message + Default>(route: &str, text: &str) -> Result<M, Status> {
        let bytes = to_protobuf(of_route(route).unwrap().descriptor.input(), text.as_bytes())?;
        Ok(M::decode(&bytes[..]).unwrap())
    }

    #[test]
    fn numbers_may_be_strings_and_unknown_fields_are_ignored() {
        let text = r#"{"TTL": 30, "ID": "9223372036854775807", "retry": {"a": [null]}}"#;
        let grant: LeaseGrantRequest = request("/v3/lease/grant", text).unwrap();
        assert_eq!((grant.ttl, grant.id), (30, i64::MAX));
    }

    #[test]
    fn a_comparison_with_zero_keeps_its_operand() {
        for target in [r#""CREATE", "create_revision""#, r#"1, "createRevision""#] {
            let text = format!(r#"{{"compare": [{{"key": "YQ==", "target": {target}: 0}}]}}"#);
            let compare = request::<TxnRequest>("/v3/kv/txn", &text).unwrap().compare.remove(0);
            assert_eq!((compare.target(), &compare.key[..]), (CompareTarget::Create, &b"a"[..]));
            assert_eq!(compare.target_union, Some(TargetUnion::CreateRevision(0)));
        }
    }

    #[test]
    fn malformed_requests_get_a_short_error() {
        let long = format!(r#"{{"compare": "{}"}}"#, "a".repeat(10_000));
        let deep = r#"{"success": [{"request_txn": "#.repeat(1000);
        for text in [r#"{"compare": [{"key": "!"}]}"#, "{compare}", &long, &deep] {
            let refusal = request::<TxnRequest>("/v3/kv/txn", text).unwrap_err();
            assert_eq!(refusal.code(), Code::InvalidArgument);
            assert!(refusal.message().len() < 2 * REASON_CHARS_MAX, "{refusal}");
        }
    }

    #[test]
    fn small_and_large_responses_have_the_same_form() {
        let descriptor = of_route("/v3/kv/txn").unwrap().descriptor.output();
        for count in [1, WHOLE_BYTES_MAX / 4] {
            let kvs = vec![json!({ "key": "YQ==", "mod_revision": "7" }); count];
            let range =
                json!({ "header": {}, "kvs": kvs, "count": count.to_string(), "more": true });
            let response = json!({
                "header": { "cluster_id": "18446744073709551615" },
                "succeeded": true,
                "responses": [{ "response_range": range }, { "response_put": {} }],
            });
            let bytes = to_protobuf(descriptor.clone(), response.to_string().as_bytes()).unwrap();
            assert_eq!(bytes.len() > WHOLE_BYTES_MAX, count > 1);
            let mut text = Vec::new();
            from_protobuf(descriptor.clone(), bytes.into(), &mut text).unwrap();
            assert_eq!(serde_json::from_slice::<Value>(&text).unwrap(), response);
        }
    }
}
