//! A mutation fuzzer for decoders, used by the tests in modules named `fuzz`.
//!
//! ```text
//!  seeds (valid encodings) --> corpus --> mutate --> repair (checksums) --> check: decode, encode, compare
//!                                ^                                            |
//!                                +-------- inputs of a shape not seen before -+--> finding: panic, memory
//! ```
//!
//! A target is an ordinary test that provides seeds and a check. Under `cargo test` it tries a fixed set of a few
//! thousand inputs. Under `make fuzz` ([`Settings`]) it runs for a given time from a new seed. There is no coverage
//! instrumentation: the check returns a [`Shape`] that identifies the path through the decoder, which works because
//! each decoding error has its own message. That is enough for formats with a few dozen branches, needs no second
//! compiler, and can test private decoders.
//!
//! This crate is a dev-dependency only. It measures a check's memory use, so every binary that links it uses its
//! allocator.

#![allow(
    clippy::disallowed_methods,
    reason = "this is test code: it may panic, and how long a target runs is real time"
)]

mod allocator;
mod caught;
mod mutate;
mod random;
mod settings;
mod shape;
mod target;

pub use allocator::measure;
pub use random::Random;
pub use settings::Settings;
pub use shape::Shape;
pub use target::{Target, hex, target};
