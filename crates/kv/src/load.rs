//! Which keys a request touched. Asked for one request in many, and only where a range is busy.

use bytes::Bytes;
use cribwork_router::{KeyForm, LoadSample};
use cribwork_types::{Cf, Mutation, WriteBatch, key};

/// Of raw keys.
pub(crate) fn raw<'k>(keys: impl IntoIterator<Item = &'k Bytes>) -> Option<LoadSample> {
    LoadSample::new(keys.into_iter().map(|key| (&key[..], KeyForm::Plain)))
}

/// Of keys of transactions, as users write them.
pub(crate) fn txn<'k>(keys: impl IntoIterator<Item = &'k Bytes>) -> Option<LoadSample> {
    let encoded: Vec<Vec<u8>> = keys.into_iter().map(|plain| key::encode(plain)).collect();
    LoadSample::new(encoded.iter().map(|key| (&key[..], KeyForm::Encoded)))
}

/// Of what is written.
pub(crate) fn written(batch: &WriteBatch) -> Option<LoadSample> {
    let keys = batch.mutations.iter().map(|mutation| match mutation {
        Mutation::Put { cf, key, .. } | Mutation::Delete { cf, key } => (&key[..], form(*cf)),
        Mutation::DeleteRange { cf, range } => (&range.start[..], form(*cf)),
    });
    LoadSample::new(keys)
}

/// In which form a family stores user keys.
pub fn form(cf: Cf) -> KeyForm {
    match cf {
        Cf::Lock => KeyForm::Encoded,
        Cf::Write | Cf::Default => KeyForm::Versioned,
        _ => KeyForm::Plain,
    }
}
