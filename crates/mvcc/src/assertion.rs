//! Assertions that a client attaches to the mutations of a prewrite.

/// The client's assertion about a key's state before the write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Assertion {
    /// Nothing.
    #[default]
    None,
    /// It has a value.
    Exist,
    /// It has no value.
    NotExist,
}

/// How strictly assertions are checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AssertionLevel {
    /// Not at all.
    #[default]
    Off,
    /// Only if the check is free. A prewrite reads the newest record anyway, so this is the same as
    /// [`AssertionLevel::Strict`].
    Fast,
    /// Always.
    Strict,
}
