//! [`Stored`]: a lock or a write record as its row holds it.
//!
//! [`Lock`] and [`WriteRecord`] are released without a field for the [receipt](super::receipt). Commands therefore load
//! and store a `Stored`, which keeps the receipt while they change the other fields.

use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use cribwork_types::{CodecError, mutant};

use super::receipt::{self, Receipt};
use crate::{Lock, WriteRecord, WriteRef};

/// A [`Lock`] or a [`WriteRecord`], with its extensions. It dereferences to the released type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stored<T> {
    base: T,
    /// Only the primary key of a repeatable transaction has one.
    receipt: Option<Receipt>,
}

impl<T> Stored<T> {
    /// A new row without extensions.
    pub(crate) fn new(base: T) -> Self {
        Self::with_receipt(base, None)
    }

    pub(crate) fn with_receipt(base: T, receipt: Option<Receipt>) -> Self {
        Self { base, receipt }
    }

    pub(crate) fn receipt(&self) -> Option<Receipt> {
        self.receipt
    }

    /// The row that replaces this one and inherits its extensions, such as the commit record of a lock.
    pub(crate) fn map<U>(self, replace: impl FnOnce(T) -> U) -> Stored<U> {
        Stored { base: replace(self.base), receipt: self.receipt }
    }

    /// Drops the extensions. Only for a caller that does not store the result.
    pub(crate) fn into_base(self) -> T {
        self.base
    }
}

impl Stored<Lock> {
    pub(crate) fn decode(row: Bytes) -> Result<Self, CodecError> {
        let receipt = receipt_of(&row);
        Ok(Self { base: Lock::decode(row)?, receipt })
    }

    pub(crate) fn encode(&self) -> Bytes {
        receipt::attach(self.base.encode(), self.receipt)
    }
}

impl Stored<WriteRecord> {
    pub(crate) fn decode(row: &[u8]) -> Result<Self, CodecError> {
        Ok(Self { base: WriteRef::decode(row)?.to_record(), receipt: receipt_of(row) })
    }

    pub(crate) fn encode(&self) -> Bytes {
        receipt::attach(self.base.encode(), self.receipt)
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

fn receipt_of(row: &[u8]) -> Option<Receipt> {
    receipt::of(row).filter(|_| !mutant!("receipt-dropped"))
}
