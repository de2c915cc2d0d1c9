//! The storage interface of this crate: a consistent view of a store's column families.

use bytes::Bytes;
use cribwork_types::{Cf, KeyRange};

/// The store behind a view failed: I/O or corruption. The text is the store's own message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ViewError(pub String);

/// All column families at one instant. Every read of one command goes to the same view.
pub trait ReadView {
    /// The value of `key` as stored.
    ///
    /// # Errors
    /// [`ViewError`] if the store failed.
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, ViewError>;

    /// An unpositioned cursor over the stored keys of `range` in `cf`. This crate never passes an empty `range`.
    fn cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn ViewCursor + '_>;

    /// A cursor over [`Cf::Write`] for point lookups, which a store can answer from its filters. This crate only seeks
    /// versioned keys with it and steps forward, and the cursor may end after the last version of the key sought.
    #[doc(hidden)]
    fn versions_cursor(&self, range: &KeyRange) -> Box<dyn ViewCursor + '_> {
        self.cursor(Cf::Write, range)
    }
}

/// An iterator over the stored keys within fixed bounds. Each move returns whether the cursor is on a key. After
/// `false`, only seeks may be called.
pub trait ViewCursor {
    /// To the first key in bounds.
    ///
    /// # Errors
    /// [`ViewError`] if the store failed, as all moves.
    fn seek_to_first(&mut self) -> Result<bool, ViewError>;
    /// To the last key in bounds.
    ///
    /// # Errors
    /// See [`ViewCursor::seek_to_first`].
    fn seek_to_last(&mut self) -> Result<bool, ViewError>;
    /// To the first key at or after `key`.
    ///
    /// # Errors
    /// See [`ViewCursor::seek_to_first`].
    fn seek(&mut self, key: &[u8]) -> Result<bool, ViewError>;
    /// To the last key at or before `key`.
    ///
    /// # Errors
    /// See [`ViewCursor::seek_to_first`].
    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool, ViewError>;
    /// To the next key.
    ///
    /// # Errors
    /// See [`ViewCursor::seek_to_first`].
    fn next(&mut self) -> Result<bool, ViewError>;
    /// To the previous key.
    ///
    /// # Errors
    /// See [`ViewCursor::seek_to_first`].
    fn prev(&mut self) -> Result<bool, ViewError>;
    /// The key under the cursor.
    fn key(&self) -> &[u8];
    /// The value under the cursor.
    fn value(&self) -> &[u8];
}
