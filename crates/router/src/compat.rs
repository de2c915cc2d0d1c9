//! Deprecated names from earlier releases.

#[deprecated(note = "renamed to `LoadUnsplittable`")]
pub use crate::LoadUnsplittable as LoadKeptWhole;
