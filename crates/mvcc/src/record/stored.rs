//! [`Stored`]: a lock or a write record as its row holds it.
//!
//! [`Lock`] and [`WriteRecord`] are released without fields for the [expiry](super::expiry) and the
//! [receipt](super::receipt). Commands therefore load and store a `Stored`, which keeps those while they change the other
//! fields.

use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use cribwork_types::expiry::Expiry;
use cribwork_types::{CodecError, Timestamp, mutant};

use super::expiry;
use super::receipt::{self, Receipt};
use crate::{Lock, WriteRecord, WriteRef};

/// A [`Lock`] or a [`WriteRecord`], with its extensions. It dereferences to the released type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stored<T> {
    base: T,
    /// Only the primary key of a repeatable transaction has one.
    receipt: Option<Receipt>,
    /// Only a put has one. That of a commit record is a deadline.
    expiry: Option<Expiry>,
}

impl<T> Stored<T> {
    /// A new row without extensions.
    pub(crate) fn new(base: T) -> Self {
        Self::with_receipt(base, None)
    }

    pub(crate) fn with_receipt(base: T, receipt: Option<Receipt>) -> Self {
        Self { base, receipt, expiry: None }
    }

    pub(crate) fn with_expiry(self, expiry: Option<Expiry>) -> Self {
        Self { expiry, ..self }
    }

    /// Turns a time to live into the deadline of a commit at `commit_ts`.
    pub(crate) fn committed_at(self, commit_ts: Timestamp) -> Self {
        let deadline = self.expiry.map(|it| Expiry::At(it.deadline(commit_ts).physical_ms()));
        self.with_expiry(deadline)
    }

    pub(crate) fn expiry(&self) -> Option<Expiry> {
        self.expiry
    }

    pub(crate) fn receipt(&self) -> Option<Receipt> {
        self.receipt
    }

    /// The row that replaces this one and inherits its extensions, such as the commit record of a lock.
    pub(crate) fn map<U>(self, replace: impl FnOnce(T) -> U) -> Stored<U> {
        Stored { base: replace(self.base), receipt: self.receipt, expiry: self.expiry }
    }

    /// Drops the extensions. Only for a caller that does not store the result.
    pub(crate) fn into_base(self) -> T {
        self.base
    }
}

impl Stored<Lock> {
    pub(crate) fn decode(row: Bytes) -> Result<Self, CodecError> {
        let receipt = receipt_of(&row);
        let expiry = expiry_of(&row);
        Ok(Self { base: Lock::decode(row)?, receipt, expiry })
    }

    pub(crate) fn encode(&self) -> Bytes {
        receipt::attach(expiry::attach(self.base.encode(), self.expiry), self.receipt)
    }
}

impl Stored<WriteRecord> {
    pub(crate) fn decode(row: &[u8]) -> Result<Self, CodecError> {
        let base = WriteRef::decode(row)?.to_record();
        Ok(Self { base, receipt: receipt_of(row), expiry: expiry_of(row) })
    }

    pub(crate) fn encode(&self) -> Bytes {
        receipt::attach(expiry::attach(self.base.encode(), self.expiry), self.receipt)
    }
}

impl<T> Deref for Stored<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.base
    }
}

impl<T> DerefMut for Stored<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.base
    }
}

fn expiry_of(row: &[u8]) -> Option<Expiry> {
    expiry::of(row).filter(|_| !mutant!("expiry-dropped"))
}

fn receipt_of(row: &[u8]) -> Option<Receipt> {
    receipt::of(row).filter(|_| !mutant!("receipt-dropped"))
}
