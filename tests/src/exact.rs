//! Checks that JSON survives parsers that store numbers as floating point.

use serde_json::Value;

/// The first integer that JavaScript cannot tell from its neighbour.
const ROUNDED_FROM: u128 = 1 << 53;

/// Checks that each large integer in `json` is repeated as a string beside it. Returns how many there are.
///
/// # Panics
/// If one is not.
#[track_caller]
pub fn count_exact_integers(json: &Value) -> usize {
    let is_large = |it: &Value| {
        it.as_number()
            .and_then(|it| it.as_i128())
            .is_some_and(|it| it.unsigned_abs() >= ROUNDED_FROM)
    };
    let field = |(name, value): (&String, &Value)| {
        let expected: Value = match value {
            Value::Array(items) if items.iter().any(is_large) => {
                items.iter().map(Value::to_string).collect()
            }
            _ if is_large(value) => value.to_string().into(),
            _ => return count_exact_integers(value),
        };
        assert_eq!(json[format!("{name}_str")], expected, "{name} lacks its string in {json}");
        1
    };
    match json {
        Value::Object(fields) => fields.iter().map(field).sum(),
        Value::Array(items) => items.iter().map(count_exact_integers).sum(),
        _ => {
            assert!(!is_large(json), "{json} has no field for its string");
            0
        }
    }
}
