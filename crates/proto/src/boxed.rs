//! Selects the message fields that are boxed. Shared with the build script.

use prost_types::FieldDescriptorProto;
use prost_types::field_descriptor_proto::Label;

/// True for a non-repeated error field. Responses and pairs rarely have one, and inlining it would make them over a
/// kilobyte, copied on every move.
pub(crate) fn is_boxed(field: &FieldDescriptorProto) -> bool {
    field.label() != Label::Repeated
        && matches!(field.type_name(), ".errorpb.Error" | ".kvrpcpb.KeyError")
}
