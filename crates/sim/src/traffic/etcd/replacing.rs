//! Replaces and deletes a second namespace, and sometimes abandons the attempt. It must then hold exactly what was
//! imported, at a higher revision than ever before.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cribwork_backup::{BackupError, NamespaceImport, delete_namespace};
use cribwork_client::Client;
use cribwork_client::proto::namespaces::Pair;
use cribwork_types::Runtime;
use tokio::time::{sleep, timeout};

use super::session::Session;

const NAME: &str = "replaced";
/// The number of its client.
const CLIENT: usize = 110;
/// The chance that a round is abandoned at a random time, percent.
const ABANDON_PERCENT: u64 = 25;

/// Runs rounds until one has succeeded after the faults.
pub(super) async fn run(mut session: Session) {
    let shared = session.shared.clone();
    let (client, mut last) = (shared.connect(CLIENT).await, 0);
    let runtime: Arc<dyn Runtime> = shared.runtime(CLIENT);
    loop {
        let is_calm = session.is_calm();
        let is_abandoned = !is_calm && session.random.chance(ABANDON_PERCENT);
        let limit = session.random.millis(if is_abandoned { 1..1000 } else { 20_000..20_001 });
        match timeout(limit, round(&mut session, &client, &runtime)).await {
            Ok(Ok(Some(opened))) => {
                session.count("etcd-replacements");
                if opened <= std::mem::replace(&mut last, opened) {
                    let what = format!("namespace {NAME} has gone back to revision {opened}");
                    shared.etcd.lock().results.violation("etcd-order", what);
                }
                if is_calm {
                    break;
                }
            }
            Ok(Ok(None)) | Err(_) => {}
            Ok(Err(BackupError::Client(error))) => shared.failed(&error),
            Ok(Err(error)) => {
                shared.etcd.lock().results.violation("etcd-responses", error.to_string())
            }
        }
        sleep(session.random.millis(10..500)).await;
    }
    shared.unrecovered.fetch_sub(1, Ordering::Relaxed);
}

/// Returns the revision at which the namespace has opened, unless there was nothing to delete.
async fn round(
    session: &mut Session,
    client: &Client,
    runtime: &Arc<dyn Runtime>,
) -> Result<Option<i64>, BackupError> {
    if session.random.chance(25) {
        let Some((_, left)) = delete_namespace(client, runtime, NAME).await? else {
            return Ok(None);
        };
        if left.keys + left.leases + left.index_bytes + left.data_bytes > 0 {
            let why = format!("its deletion has left {left:?}");
            return Err(BackupError::NamespaceMismatch { name: NAME.to_owned(), why });
        }
        return Ok(Some(left.opened));
    }
    let id = session.unique().to_string();
    let mut import = NamespaceImport::begin_with(client, runtime, NAME, id.clone(), true).await?;
    for number in 0..session.random.within(1..24) {
        // The values are large enough to fill a small segment.
        let (key, value) = (format!("{number:02}").into(), format!("{id:.<400}").into());
        let (mod_revision, lease) = (session.random.within(1..9) as i64, number as i64 % 3);
        let (create_revision, version, lease_ttl) = (1, 1, 3600);
        import
            .add_pair(Pair { key, value, create_revision, mod_revision, version, lease, lease_ttl })
            .await?;
    }
    Ok(Some(import.finish(9).await?.revision))
}
