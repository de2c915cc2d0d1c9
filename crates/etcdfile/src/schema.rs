//! The buckets and rows that etcd has had since version 3.4.

use bytes::Buf;

use crate::error::{FileError, ensure};

/// From a [`Revision`] to a `KeyValue`.
pub(crate) const KEYS: &str = "key";
/// From a big-endian id to a [`LeaseRow`].
pub(crate) const LEASES: &str = "lease";
/// Has the rows below.
pub(crate) const META: &str = "meta";
/// These describe the cluster. A restore fills them, but expects them to exist.
pub(crate) const CLUSTER_BUCKETS: [&str; 4] = ["alarm", "cluster", "members", "members_removed"];

/// The [`Revision`] of the last compaction that has ended, and of the last that has begun.
pub(crate) const COMPACTIONS: [&str; 2] = ["finishedCompactRev", "scheduledCompactRev"];
/// Since etcd 3.6, such as `3.6.0`.
pub(crate) const STORAGE_VERSION: &str = "storageVersion";

/// The memory in which keys are sorted.
pub(crate) const SORT_BYTES: u64 = 8 << 20;
/// The size of the SHA-256 that ends a snapshot.
pub(crate) const CHECKSUM_BYTES: usize = 32;

#[derive(prost::Message)]
pub(crate) struct LeaseRow {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    /// As granted, in seconds.
    #[prost(int64, tag = "2")]
    pub(crate) ttl: i64,
}

/// Stored as `main`, `_`, `sub`, and `t` for a deletion.
#[derive(Clone, Copy, Default)]
pub(crate) struct Revision {
    pub(crate) main: i64,
    /// Counts the changes of one revision.
    pub(crate) sub: i64,
    pub(crate) is_deletion: bool,
}

impl Revision {
    pub(crate) fn encode(self) -> Vec<u8> {
        let mark: &[u8] = if self.is_deletion { b"t" } else { b"" };
        [&self.main.to_be_bytes()[..], b"_", &self.sub.to_be_bytes(), mark].concat()
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Self, FileError> {
        ensure(matches!(bytes.get(17..), Some(b"" | b"t")), "a revision has the wrong length")?;
        let (main, separator, sub) = (bytes.get_i64(), bytes.get_u8(), bytes.get_i64());
        ensure(main >= 0 && separator == b'_' && sub >= 0, "a revision is not valid")?;
        Ok(Self { main, sub, is_deletion: !bytes.is_empty() })
    }
}
