//! Keys made of several values, in FoundationDB's tuple encoding. Packed tuples sort element by element, and numbers
//! by their value. A [`Subspace`] puts a prefix before its tuples, and can be scanned, watched or deleted as a range.
//!
//! ```
//! use cribwork_client::tuple::Subspace;
//!
//! let scores = Subspace::from("scores");
//! let key = scores.pack(&("ada", 9));
//! assert_eq!(key, b"\x02scores\x00\x02ada\x00\x15\x09");
//! assert!(key < scores.pack(&("ada", 10)));
//! assert_eq!(scores.unpack::<(String, i64)>(&key)?, ("ada".to_owned(), 9));
//! # Ok::<(), cribwork_client::tuple::PackError>(())
//! ```
//!
//! These items come from the crate `foundationdb-tuple`. For UUIDs or big integers, also depend on it with its feature
//! `uuid` or `num-bigint`. Cribwork does not fill in versionstamps.

pub use foundationdb_tuple::{
    Bytes, Element, PackError, PackResult, Subspace, TupleDepth, TuplePack, TupleUnpack,
    VersionstampOffset, pack, unpack,
};
