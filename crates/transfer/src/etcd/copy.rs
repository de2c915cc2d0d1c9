//! Copies a running etcd into a namespace.

use std::collections::BTreeMap;

use cribwork_backup::{NamespaceImport, Progress, Stage};
use cribwork_client::proto::namespaces::{Lease, Pair};
use cribwork_proto::etcd::mvccpb::KeyValue;
use futures::{StreamExt, TryStreamExt, stream};

use super::source::{Head, SOURCE_CODE, Source};
use crate::TransferError;

/// Requests for the leases' times to live that are in flight at a time.
const LEASE_READS_MAX: usize = 32;
/// The time to live, in seconds, of a lease that has ended since the imported revision. Its keys are deleted soon, as
/// they were in the source.
const ENDED_LEASE_TTL: i64 = 2;

/// Adds the pairs at `revision`, and the current leases.
pub async fn copy(
    source: &Source,
    head: Head,
    revision: i64,
    import: &mut NamespaceImport,
    bar: &dyn Progress,
) -> Result<(), TransferError> {
    let read = |id| async move { source.granted_ttl(id).await.map(|ttl| (id, ttl)) };
    let reads = stream::iter(source.lease_ids().await?).map(read);
    let mut ttls: BTreeMap<i64, Option<i64>> =
        reads.buffer_unordered(LEASE_READS_MAX).try_collect().await?;
    bar.begin(Stage::Restore, None);
    let (mut last_key, mut count) = (None, 0);
    loop {
        let (pairs, has_more) = source.page(revision, last_key.as_ref()).await?;
        last_key = pairs.last().map(|pair| pair.key.clone());
        for KeyValue { key, create_revision, mod_revision, version, value, lease } in pairs {
            if lease != 0 && !ttls.contains_key(&lease) {
                // The member that listed the leases may have been behind.
                let ttl = source.granted_ttl(lease).await?;
                ttls.insert(lease, ttl);
            }
            let lease_ttl = ttls.get(&lease).map_or(0, |ttl| ttl.unwrap_or(ENDED_LEASE_TTL));
            bar.advance((key.len() + value.len()) as u64);
            let pair =
                Pair { key, value, create_revision, mod_revision, version, lease, lease_ttl };
            import.add_pair(pair).await?;
            count += 1;
        }
        if !has_more || last_key.is_none() {
            break;
        }
    }
    if count != head.keys {
        let message = format!("the source has counted {} keys, but has sent {count}", head.keys);
        let hint = "check that its members agree, with `etcdctl endpoint hashkv`";
        return Err(TransferError::new(SOURCE_CODE, message, hint));
    }
    for (id, ttl) in ttls {
        if let Some(ttl) = ttl {
            import.add_lease(Lease { id, ttl }).await?;
        }
    }
    Ok(())
}
