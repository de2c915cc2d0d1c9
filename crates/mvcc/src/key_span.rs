//! An interval of user keys in encoded form.

use bytes::Bytes;
use cribwork_types::{Cf, KeyRange, WriteBatch, key};

use crate::{MvccError, ReadView};

/// An interval of encoded user keys. Requests carry plain keys, while range bounds are encoded. This type keeps the two
/// apart, and clips in encoded form, where the result is exact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySpan(KeyRange);

impl KeySpan {
    /// The encodings of the plain keys in `keys` (an empty end means no upper bound).
    pub fn of(keys: &KeyRange) -> Self {
        let bound = |plain: &Bytes| match plain.is_empty() {
            true => Bytes::new(),
            false => Bytes::from(key::encode(plain)),
        };
        Self(KeyRange { start: bound(&keys.start), end: bound(&keys.end) })
    }

    /// The intersection with `bounds`, the encoded bounds of a range.
    pub fn clip(&self, bounds: &KeyRange) -> Self {
        Self(self.0.intersection(bounds))
    }

    /// The encoded interval. It contains a key's versions exactly if it contains the key.
    pub fn encoded(&self) -> &KeyRange {
        &self.0
    }

    /// True if no key is inside.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Deletes all locks, records and values in `span`, ignoring running transactions (`UnsafeDestroyRange`). Skips column
/// families with no rows in the span. Clip the span to the range first: an unbounded span extends to the end of each
/// column family.
///
/// # Errors
/// [`MvccError`] if the store failed.
pub fn destroy_range(view: &dyn ReadView, span: &KeySpan) -> Result<WriteBatch, MvccError> {
    let mut batch = WriteBatch::new();
    if !span.is_empty() {
        for cf in [Cf::Lock, Cf::Write, Cf::Default] {
            if view.cursor(cf, &span.0).seek_to_first()? {
                batch.delete_range(cf, span.0.clone());
            }
        }
    }
    Ok(batch)
}

/// The smallest interval that holds every version of `keys` (plain); empty for none.
pub(crate) fn span_of_keys<'k>(keys: impl Iterator<Item = &'k [u8]>) -> KeyRange {
    let mut bounds: Option<(&[u8], &[u8])> = None;
    for key in keys {
        let (low, high) = bounds.unwrap_or((key, key));
        bounds = Some((low.min(key), high.max(key)));
    }
    let Some((low, high)) = bounds else {
        return KeyRange::all();
    };
    KeyRange {
        start: Bytes::from(key::encode(low)),
        end: Bytes::from(after_versions(&key::encode(high))),
    }
}

/// A stored key above every version of the encoded key and below the next user key.
pub(crate) fn after_versions(encoded: &[u8]) -> Vec<u8> {
    let mut after = Vec::with_capacity(encoded.len() + 9);
    after.extend_from_slice(encoded);
    after.extend_from_slice(&[0xFF; 9]);
    after
}
