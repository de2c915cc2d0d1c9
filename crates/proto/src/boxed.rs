//! Which fields of messages lie in boxes. Shared with the build script.

use prost_types::FieldDescriptorProto;
use prost_types::field_descriptor_proto::Label;

/// True for a single error. Answers and pairs hardly ever have one; with room for it they would take over a kilobyte,
/// which is copied at each step of their way.
pub(crate) fn is_boxed(field: &FieldDescriptorProto) -> bool {
    field.label() != Label::Repeated
        && matches!(field.type_name(), ".errorpb.Error" | ".kvrpcpb.KeyError")
}
