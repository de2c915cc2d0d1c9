//! Samples the keys of a request for load-based splitting. Only a small fraction of a busy range's requests is sampled.

use bytes::Bytes;
use cribwork_router::{KeyForm, LoadSample};
use cribwork_types::{Cf, Mutation, WriteBatch, key};

/// Samples raw keys.
pub(crate) fn raw<'k>(keys: impl IntoIterator<Item = &'k Bytes>) -> Option<LoadSample> {
    LoadSample::new(keys.into_iter().map(|key| (&key[..], KeyForm::Plain)))
}

/// Samples transactional keys (plain).
pub(crate) fn txn<'k>(keys: impl IntoIterator<Item = &'k Bytes>) -> Option<LoadSample> {
    let encoded: Vec<Vec<u8>> = keys.into_iter().map(|plain| key::encode(plain)).collect();
    LoadSample::new(encoded.iter().map(|key| (&key[..], KeyForm::Encoded)))
}

/// Samples the keys of a write batch.
pub(crate) fn written(batch: &WriteBatch) -> Option<LoadSample> {
    let keys = batch.mutations.iter().map(|mutation| match mutation {
        Mutation::Put { cf, key, .. } | Mutation::Delete { cf, key } => (&key[..], key_form(*cf)),
        Mutation::DeleteRange { cf, range } => (&range.start[..], key_form(*cf)),
    });
    LoadSample::new(keys)
}

/// The form in which a column family stores user keys.
pub fn key_form(cf: Cf) -> KeyForm {
    match cf {
        Cf::Lock => KeyForm::Encoded,
        Cf::Write | Cf::Default => KeyForm::Versioned,
        _ => KeyForm::Plain,
    }
}
