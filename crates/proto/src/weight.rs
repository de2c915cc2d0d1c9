//! Estimates a message's decoded size by scanning its bytes.
//!
//! An empty element of a repeated field takes two bytes on the wire but several hundred decoded, because its struct has
//! space for every field. A legal 16 MiB message could therefore decode to gigabytes. The scan follows the descriptors
//! and sums the sizes of repeated fields. A singular field is counted in its parent's size.

use std::collections::HashMap;
use std::sync::LazyLock;

use prost::{Message, Name};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};

use crate::FILE_DESCRIPTOR_SET;
use crate::boxed::is_boxed;

/// Maximum decoded size of a request's repeated fields. Leaves ample room for
/// [`cribwork_types::limits::BATCH_KEYS_MAX`] pairs.
pub const DECODED_BYTES_MAX: usize = 32 << 20;

/// Smaller messages are not checked: most requests are small, and they decode to a few megabytes at worst.
const UNCHECKED_BYTES: usize = 8 * 1024;
/// Deeper messages are not followed; prost refuses them.
const DEPTH_MAX: usize = 100;

/// In-memory sizes of a bytes or string field, a list, and a number or box.
const TEXT_BYTES: usize = 32;
const LIST_BYTES: usize = 24;
const NUMBER_BYTES: usize = 8;

/// A message that would take too much memory.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{message}: decoded, it would take more than {DECODED_BYTES_MAX} bytes: send fewer elements"
)]
pub(crate) struct TooHeavy {
    message: String,
}

/// Checks a message of type `M`. Responses are not limited, because their receiver requested them.
pub(crate) fn check<M: Name>(bytes: &[u8]) -> Result<(), TooHeavy> {
    if bytes.len() <= UNCHECKED_BYTES || M::NAME.ends_with("Response") {
        return Ok(());
    }
    let name = M::full_name();
    match weight(&name, bytes) {
        0..=DECODED_BYTES_MAX => Ok(()),
        _ => Err(TooHeavy { message: name }),
    }
}

/// The decoded size of the message's repeated fields. For a malformed message, counts up to the error, where prost
/// stops too.
pub(crate) fn weight(message: &str, bytes: &[u8]) -> usize {
    match SCHEMA.names.get(message) {
        Some(kind) => SCHEMA.walk(*kind, bytes, 0),
        None => 0,
    }
}

/// What to do with a field.
#[derive(Clone, Copy, Debug)]
enum Field {
    /// An inline message.
    One(usize),
    /// A boxed message.
    Boxed(usize),
    /// Messages in a list.
    Many(usize),
    /// Bytes or texts in a list.
    Texts,
    /// Numbers in a list.
    Numbers,
}

struct Kind {
    fields: HashMap<u32, Field>,
    /// Size of the struct.
    bytes: usize,
}

struct Schema {
    names: HashMap<String, usize>,
    kinds: Vec<Kind>,
}

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let files = |set| FileDescriptorSet::decode(set).unwrap_or_default().file;
    let mut messages = Vec::new();
    // Where both sets have a name, the later and larger message counts.
    for file in [FILE_DESCRIPTOR_SET, crate::etcd::FILE_DESCRIPTOR_SET].into_iter().flat_map(files)
    {
        for message in file.message_type {
            collect(file.package.as_deref().unwrap_or_default(), message, &mut messages);
        }
    }
    Schema::new(&messages)
});

/// Lists a message and those declared inside it, by full name.
fn collect(scope: &str, message: DescriptorProto, all: &mut Vec<(String, DescriptorProto)>) {
    let name = format!("{scope}.{}", message.name());
    for inner in &message.nested_type {
        collect(&name, inner.clone(), all);
    }
    all.push((name, message));
}

impl Schema {
    fn new(messages: &[(String, DescriptorProto)]) -> Self {
        let names: HashMap<String, usize> =
            messages.iter().enumerate().map(|(at, (name, _))| (name.clone(), at)).collect();
        let inner = |field: &FieldDescriptorProto| {
            names.get(field.type_name().trim_start_matches('.')).copied()
        };
        let kind = |(_, message): &(String, DescriptorProto)| {
            let fields = message.field.iter().filter_map(|field| {
                let many = field.label() == Label::Repeated;
                let what = match (field.r#type(), inner(field)) {
                    (Type::Message | Type::Group, Some(kind)) if many => Field::Many(kind),
                    (Type::Message | Type::Group, Some(kind)) if is_boxed(field) => {
                        Field::Boxed(kind)
                    }
                    (Type::Message | Type::Group, Some(kind)) => Field::One(kind),
                    (Type::Bytes | Type::String, _) if many => Field::Texts,
                    _ if many => Field::Numbers,
                    _ => return None,
                };
                Some((field.number() as u32, what))
            });
            Kind { fields: fields.collect(), bytes: 0 }
        };
        let mut schema = Self { kinds: messages.iter().map(kind).collect(), names };
        for at in 0..messages.len() {
            schema.kinds[at].bytes = schema.size(messages, at, 0);
        }
        schema
    }

    /// An upper bound of the struct's size: the sum of its fields, counting one variant of each oneof.
    fn size(&self, messages: &[(String, DescriptorProto)], at: usize, depth: usize) -> usize {
        // A recursive message is boxed.
        if depth > 8 {
            return NUMBER_BYTES;
        }
        let (mut bytes, mut choices) = (0, HashMap::new());
        for field in &messages[at].1.field {
            let own = match self.kinds[at].fields.get(&(field.number() as u32)) {
                Some(Field::One(kind)) => NUMBER_BYTES + self.size(messages, *kind, depth + 1),
                Some(Field::Boxed(_)) => NUMBER_BYTES,
                Some(_) => LIST_BYTES,
                None => own_bytes(field.r#type()),
            };
            match field.oneof_index {
                Some(choice) => {
                    let most: &mut usize = choices.entry(choice).or_default();
                    *most = own.max(*most);
                }
                None => bytes += own,
            }
        }
        let choices: usize = choices.values().map(|most| most + NUMBER_BYTES).sum();
        (bytes + choices).next_multiple_of(NUMBER_BYTES)
    }

    fn walk(&self, kind: usize, bytes: &[u8], depth: usize) -> usize {
        let (mut rest, mut weight) = (bytes, 0_usize);
        while let Some((number, value)) = next_field(&mut rest).filter(|_| depth < DEPTH_MAX) {
            if matches!(value, Value::Group) {
                // The only reason to send a group is to hide the following fields from this scan.
                return usize::MAX;
            }
            let Some(field) = self.kinds[kind].fields.get(&number) else { continue };
            weight = weight.saturating_add(match (*field, value) {
                (Field::One(inner), Value::Bytes(bytes)) => self.walk(inner, bytes, depth + 1),
                (Field::Many(inner) | Field::Boxed(inner), Value::Bytes(bytes)) => {
                    self.kinds[inner].bytes.saturating_add(self.walk(inner, bytes, depth + 1))
                }
                (Field::Texts, Value::Bytes(bytes)) => TEXT_BYTES + bytes.len(),
                // Packed: a number takes at least a byte.
                (Field::Numbers, Value::Bytes(bytes)) => NUMBER_BYTES * bytes.len(),
                (_, Value::Number | Value::Group) => NUMBER_BYTES,
            });
            if weight > DECODED_BYTES_MAX {
                break;
            }
        }
        weight
    }
}

/// Bytes that a field takes in its message.
fn own_bytes(field: Type) -> usize {
    match field {
        Type::Bytes => TEXT_BYTES,
        Type::String => LIST_BYTES,
        Type::Bool => 1,
        Type::Int32 | Type::Uint32 | Type::Sint32 | Type::Fixed32 | Type::Enum => 4,
        _ => NUMBER_BYTES,
    }
}

enum Value<'b> {
    Number,
    Bytes(&'b [u8]),
    /// A proto2 group, which this protocol does not use. prost skips it and continues.
    Group,
}

/// Takes the next field from the front. `None` at the end, or at invalid protobuf.
fn next_field<'b>(rest: &mut &'b [u8]) -> Option<(u32, Value<'b>)> {
    if rest.is_empty() {
        return None;
    }
    let tag = prost::encoding::decode_varint(rest).ok()?;
    let number = u32::try_from(tag >> 3).ok()?;
    let value = match tag & 7 {
        0 => {
            prost::encoding::decode_varint(rest).ok()?;
            Value::Number
        }
        1 => take(rest, 8).map(|_| Value::Number)?,
        2 => {
            let length = prost::encoding::decode_varint(rest).ok()?;
            Value::Bytes(take(rest, usize::try_from(length).ok()?)?)
        }
        5 => take(rest, 4).map(|_| Value::Number)?,
        3 => Value::Group,
        _ => return None,
    };
    Some((number, value))
}

fn take<'b>(rest: &mut &'b [u8], length: usize) -> Option<&'b [u8]> {
    let (taken, left) = rest.split_at_checked(length)?;
    *rest = left;
    Some(taken)
}

#[cfg(test)]
mod tests {
    use cribwork_types::limits::{BATCH_KEYS_MAX, MESSAGE_BYTES_MAX};

    use super::*;
    use crate::cribwork::peer::{Frame, PeerMessage};
    use crate::kvrpcpb::{KvPair, Mutation, PrewriteRequest, RawBatchPutRequest};
    use crate::tikvpb::{BatchCommandsRequest, batch_commands_request};

    #[test]
    fn structs_are_not_larger_than_assumed() {
        fn assumed<M: Name>() -> (usize, usize) {
            (SCHEMA.kinds[SCHEMA.names[&M::full_name()]].bytes, size_of::<M>())
        }
        let sizes = [
            assumed::<KvPair>(),
            assumed::<Mutation>(),
            assumed::<PeerMessage>(),
            assumed::<batch_commands_request::Request>(),
        ];
        for (assumed, real) in sizes {
            assert!((real..2 * real).contains(&assumed), "{sizes:?}");
        }
    }

    #[test]
    fn error_fields_of_responses_are_boxed() {
        assert!(size_of::<crate::tikvpb::batch_commands_response::Response>() <= 256);
    }

    #[test]
    fn requests_within_the_limits_are_accepted() {
        let names = ["kvrpcpb.KvPair", "kvrpcpb.Mutation", "kvrpcpb.KeyRange"];
        let sizes = names.map(|name| SCHEMA.kinds[SCHEMA.names[name]].bytes);
        assert!(sizes.iter().all(|size| *size <= 128), "{sizes:?}");
        let pair = KvPair { key: vec![7; 8].into(), value: vec![7; 8].into(), ..KvPair::default() };
        let most = RawBatchPutRequest { pairs: vec![pair; BATCH_KEYS_MAX], ..Default::default() };
        check::<RawBatchPutRequest>(&most.encode_to_vec()).unwrap();
        let mutation = Mutation { key: vec![7; 8].into(), ..Mutation::default() };
        let mutations = vec![mutation; BATCH_KEYS_MAX];
        let most = PrewriteRequest { mutations, ..Default::default() };
        check::<PrewriteRequest>(&most.encode_to_vec()).unwrap();
    }

    #[test]
    fn a_flood_of_empty_elements_is_rejected() {
        // The repeated field's tag and a zero length, repeated many times.
        let flood = |tag: u8| [tag, 0].repeat(MESSAGE_BYTES_MAX / 2);
        assert!(check::<BatchCommandsRequest>(&flood(0x0A)).is_err());
        assert!(check::<RawBatchPutRequest>(&flood(0x12)).is_err());
        assert!(check::<PrewriteRequest>(&flood(0x12)).is_err());
        assert!(check::<Frame>(&flood(0x12)).is_err());
        // The same nested one level down, and after a group that prost skips.
        let mut nested = vec![0x0A, 0x85, 0x80, 0x80, 0x08, 0x1A, 0x80, 0x80, 0x80, 0x08];
        nested.extend_from_slice(&flood(0x12));
        let group = [&[0x7B, 0x7C][..], &flood(0x0A)].concat();
        for bytes in [nested, group] {
            let why = check::<BatchCommandsRequest>(&bytes).unwrap_err().to_string();
            assert!(why.contains("BatchCommandsRequest"), "{why}");
        }
    }
}
