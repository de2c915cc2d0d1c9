//! The fuzzer's substitute for coverage: which path an input took through the decoder.

use std::fmt::Display;
use std::hash::{DefaultHasher, Hash, Hasher};

/// A hash of a check's result. An input with a new shape is added to the corpus.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Shape(u64);

impl Shape {
    /// The shape of any hashable value. Keep the value coarse, or every input will look new.
    pub fn of(what: &impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        what.hash(&mut hasher);
        Self(hasher.finish())
    }

    /// The shape of a decoder's result: an error's message, or the order of magnitude of `size` on success.
    pub fn decoded<T, E: Display>(result: &Result<T, E>, size: impl FnOnce(&T) -> usize) -> Self {
        match result {
            Ok(value) => Self::of(&(true, size(value).checked_ilog2())),
            Err(error) => Self::of(&(false, error.to_string())),
        }
    }
}
