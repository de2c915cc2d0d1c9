//! Removes other users' keys from a response.
//!
//! A lock is *foreign* to a caller that may not write every key that the lock names. It is reported as an ordinary lock
//! that is its own primary. An unmodified client then asks about a key that it may read, and
//! `commands::foreign_locks` passes the question on.

use bytes::Bytes;
use cribwork_auth::{Access, Rights, Space};
use cribwork_proto::kvrpcpb::{KeyError, LockInfo};

use crate::request::failure::Failure;
use crate::request::response::{ErrorField, KvResponse};

/// True if the lock on `key` is foreign to a caller with these rights.
pub(crate) fn is_foreign(
    rights: &Rights,
    key: &Bytes,
    primary: &Bytes,
    secondaries: &[Bytes],
) -> bool {
    let named = [key, primary].into_iter().chain(secondaries);
    rights.check_keys(Access::Write, Space::Txn, named).is_err()
}

/// Masks the foreign locks of an outcome, and blanks the keys that the caller may not read.
pub(crate) fn mask<A: KvResponse>(rights: &Rights, outcome: &mut Result<A, Failure>) {
    let response = match outcome {
        Ok(response) => response,
        Err(Failure::Key(error)) => return mask_error(rights, error),
        Err(_) => return,
    };
    match response.error_field() {
        // Raw responses have neither locks nor key errors of their own.
        ErrorField::Pairs(_) => return,
        ErrorField::Text(_) => {}
        ErrorField::Key(error) => error.iter_mut().for_each(|error| mask_error(rights, error)),
        ErrorField::Keys(errors) => errors.iter_mut().for_each(|error| mask_error(rights, error)),
    }
    response.locks().iter_mut().for_each(|lock| mask_lock(rights, lock));
    for error in response.rows().into_iter().flatten().filter_map(|row| row.error.as_mut()) {
        mask_error(rights, error);
    }
}

fn mask_lock(rights: &Rights, lock: &mut LockInfo) {
    if is_foreign(rights, &lock.key, &lock.primary_lock, &lock.secondaries) {
        lock.primary_lock = lock.key.clone();
        (lock.use_async_commit, lock.secondaries) = (false, Vec::new());
    }
}

fn mask_error(rights: &Rights, error: &mut KeyError) {
    let mismatched = error.primary_mismatch.as_mut().and_then(|it| it.lock_info.as_mut());
    error.locked.iter_mut().chain(mismatched).for_each(|lock| mask_lock(rights, lock));
    let is_hidden = |key: &Bytes| !rights.allows(Access::Read, Space::Txn, key);
    if let Some(conflict) = error.conflict.as_mut().filter(|it| is_hidden(&it.primary)) {
        conflict.primary = Bytes::new();
    }
    if let Some(deadlock) = &mut error.deadlock {
        let chain = deadlock.wait_chain.iter_mut().map(|wait| (&mut wait.key, &mut wait.key_hash));
        for (key, hash) in
            chain.chain([(&mut deadlock.deadlock_key, &mut deadlock.deadlock_key_hash)])
        {
            if is_hidden(key) {
                (*key, *hash) = (Bytes::new(), 0);
            }
        }
    }
}
