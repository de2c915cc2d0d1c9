//! The forms of JSON values that some version of etcd accepts, and protobuf's own JSON parser does not.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::{Kind, MessageDescriptor};
use serde_json::Value;

/// A float is exact below this.
const EXACT_MAX: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

/// Rewrites the values of `message`, whose type is `descriptor`, in their usual forms. The parser bounds its depth.
pub(super) fn normalise(descriptor: &MessageDescriptor, message: &mut Value) {
    for (name, value) in message.as_object_mut().into_iter().flatten() {
        let field =
            descriptor.get_field_by_name(name).or_else(|| descriptor.get_field_by_json_name(name));
        let Some(field) = field else { continue };
        match value {
            Value::Array(items) if field.is_list() => {
                items.iter_mut().for_each(|item| normalise_value(&field.kind(), item));
            }
            value => normalise_value(&field.kind(), value),
        }
    }
}

fn normalise_value(kind: &Kind, value: &mut Value) {
    if let Kind::Message(descriptor) = kind {
        normalise(descriptor, value);
    } else if let Some(usual) = usual_form(kind, value) {
        *value = usual;
    }
}

fn usual_form(kind: &Kind, value: &Value) -> Option<Value> {
    let whole = |it: f64| (it.fract() == 0.0 && it.abs() < EXACT_MAX).then_some(it as i64);
    match (kind, value) {
        // `base64`, and the usual encoders of Ruby and Perl, break their lines.
        (Kind::Bytes, Value::String(text)) => Some(text.replace(['\r', '\n'], "").into()),
        (Kind::Bytes, Value::Array(numbers)) => {
            let bytes = numbers.iter().map(|it| u8::try_from(it.as_u64()?).ok());
            Some(STANDARD.encode(bytes.collect::<Option<Vec<u8>>>()?).into())
        }
        (Kind::Int64 | Kind::Uint64, Value::String(text)) => match text.trim() {
            "null" => Some(Value::Null),
            text => {
                Some(text.parse().ok().and_then(whole).map_or_else(|| text.into(), Value::from))
            }
        },
        (Kind::Enum(_), Value::Number(number)) => whole(number.as_f64()?).map(Value::from),
        _ => None,
    }
}
