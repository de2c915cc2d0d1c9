//! The keys and formats of encryption at rest. `docs/reference/encryption.md` specifies them.
//!
//! ```text
//!  master key (the operator's) --wraps--> data keys (in the file KEYS) --derive--> one AES key for each file
//! ```
//!
//! - `key`: master keys, data keys and their ids.
//! - `file`: the header and the cipher of one file.
//! - `ring`: the data keys of a store.
//! - `source`: reads a master key from a file or a command. Only this module does I/O.

#![forbid(unsafe_code)]
#![doc(hidden)]
#![allow(missing_docs, reason = "no API: documented where a name does not say enough")]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]

mod file;
mod key;
mod ring;
mod source;

pub use file::{FileCipher, HEADER_BYTES, Header, Start, resembles_header};
pub use key::{DataKey, KeyId, MasterKey};
pub use ring::{KeyRing, RingError};
pub use source::KeySource;
