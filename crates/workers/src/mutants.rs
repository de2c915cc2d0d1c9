//! Logic that only mutants run. The simulator enables mutants to prove that its checks find them.

use bytes::Bytes;
use cribwork_types::{KeyRange, key};

/// The lowest possible split key in `span`, which leaves the left half empty. `split-cuts-nothing` and
/// `busy-cuts-nothing` split there.
pub(crate) fn lowest_split_key(span: &KeyRange) -> Option<Bytes> {
    let mut first = key::decode(&span.start).ok()?;
    first.push(0);
    Some(Bytes::from(key::encode(&first))).filter(|bound| span.contains(bound))
}
