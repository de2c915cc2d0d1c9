//! bbolt's file format, version 2, in little-endian byte order.
//!
//! A file is an array of pages. The first two are *meta pages*, and the newer one names the root bucket, whose values
//! are the other buckets. A bucket is a B+tree. Each node takes one page or several consecutive ones, and holds a
//! header, an array of elements, and their keys and values without gaps. A small bucket is *inline*: its only node
//! follows the bucket's header in the value.
//!
//! | Part | Fields, with their bytes |
//! | --- | --- |
//! | Node header | page 8, kind 2, elements 2, further pages 4 |
//! | Branch element | distance to its key 4, key length 4, child's page 8 |
//! | Leaf element | flags 4, distance to its key 4, key length 4, value length 4 |
//! | Bucket header | root page 8, or 0 if inline; sequence 8 |
//! | Meta | magic 4, version 4, page size 4, flags 4, root bucket 16, free list 8, pages 8, transaction 8, FNV-1a 8 |

mod layout;
mod read;
mod write;

pub(crate) use layout::Meta;
pub(crate) use read::{Database, Row};
pub(crate) use write::Builder;
