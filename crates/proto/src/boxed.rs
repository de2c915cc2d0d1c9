//! Selects the message fields that are boxed. Shared with the build script.

use prost_types::FieldDescriptorProto;
use prost_types::field_descriptor_proto::Label;

/// True for a non-repeated field that is large and rarely set. Inlining an error would make responses and pairs over a
/// kilobyte, copied on every move.
pub(crate) fn is_boxed(field: &FieldDescriptorProto) -> bool {
    field.label() != Label::Repeated
        && matches!(
            field.type_name(),
            ".errorpb.Error"
                | ".kvrpcpb.KeyError"
                | ".kvrpcpb.ReadCheck"
                | ".kvrpcpb.Reservation"
                | ".kvrpcpb.Reads"
                | ".kvrpcpb.Poll"
                | ".kvrpcpb.Subscription"
        )
}
