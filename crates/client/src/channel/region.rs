//! Converts the regions that servers send.

use cribwork_proto::{ConvertError, metapb};
use cribwork_types::{KeyRange, RangeDescriptor};

/// Accepts any bytes as a bound: inside a keyspace, and in TiKV, every raw key can be one.
pub(crate) fn descriptor(mut region: metapb::Region) -> Result<RangeDescriptor, ConvertError> {
    let [start, end] = [&mut region.start_key, &mut region.end_key].map(std::mem::take);
    let span = KeyRange { start, end };
    if span.is_empty() {
        let why = "is not above start_key";
        return Err(ConvertError::Invalid { message: "metapb.Region", field: "end_key", why });
    }
    Ok(RangeDescriptor { span, ..RangeDescriptor::try_from(region)? })
}

#[cfg(test)]
mod tests {
    use cribwork_types::RangeId;

    use super::*;

    #[test]
    fn a_short_raw_key_can_be_a_bound() {
        let convert = |span| {
            let range = RangeDescriptor { id: RangeId(2), span, ..RangeDescriptor::default() };
            descriptor(metapb::Region::from(&range)).ok().map(|it| it.span)
        };
        assert_eq!(convert(KeyRange::new("k17", "k52")), Some(KeyRange::new("k17", "k52")));
        assert_eq!(convert(KeyRange::new("k52", "k17")), None);
    }
}
