//! Saves a namespace as a snapshot file of etcd.
//!
//! The keys at one revision are sorted on this node's disk, and their values are read while the file is sent. A hold
//! keeps them from the purge. If it is refused or ends early, the save may fail, but never gives a wrong file.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use cribwork_auth::{Access, Caller, Work};
use cribwork_etcdfile::{Encoder, Entry, FileError, Index};
use cribwork_multiraft::REQUEST_BYTES;
use cribwork_namespace::{Answer, Failure, FailureKind, Position, Reply, Request, next_page};
use cribwork_proto::cribwork::namespaces::{Accounts, ExportRequest, HoldRequest, Pair};
use cribwork_proto::etcd::etcdserverpb::SnapshotResponse;
use cribwork_proto::etcd::mvccpb::KeyValue;
use cribwork_types::{KeyRange, RuntimeExt, mutant};
use futures::stream::{self, BoxStream, StreamExt};
use tokio::sync::{mpsc, oneshot};

use super::{Client, split_status};
use crate::admission::Allowance;
use crate::errors::unexpected;
use crate::reply_memory::ReplyMemory;
use crate::route::Operation;

/// The path of the call.
pub(crate) const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
/// The size of the file's piece in one response, as in etcd.
const PIECE_BYTES: usize = 32 << 10;
const QUEUED_PIECES_MAX: usize = 64;
/// A save fails if its client takes no piece for this long.
const STALL_MAX: Duration = Duration::from_secs(300);
/// The hold outlasts a crash of this node by at most this time.
const HOLD_TTL: Duration = Duration::from_secs(300);
const RENEWAL_PERIOD: Duration = Duration::from_secs(60);
/// How often a save checks whether its user's rate, or the node's load, allows more.
const RATE_PAUSE: Duration = Duration::from_millis(100);

fn failed(kind: FailureKind, why: impl std::fmt::Display) -> Failure {
    Failure::new(kind, format!("the snapshot has failed: {why}"))
}

fn purged() -> Failure {
    let why =
        "its revision was purged for lack of space, or the namespace was replaced: save again";
    failed(FailureKind::Precondition, why)
}

impl Client {
    /// Starts a save. The stream ends with the file's checksum or with an error, and dropping it ends the save.
    pub(crate) async fn save(
        &self,
    ) -> Result<BoxStream<'static, Result<SnapshotResponse, Failure>>, Failure> {
        let accounts = self.accounts_to_save().await?;
        let slot = self.heads.context.saves.take_slot()?;
        let (output, mut pieces) = mpsc::channel(QUEUED_PIECES_MAX);
        let (done, outcome) = oneshot::channel();
        let hold = format!("snapshot/{:016x}", self.parts().runtime.random_u64());
        let mut save = Save { client: self.clone().without_deadline(), hold, revision: 0, output };
        self.parts().spawn_request(async move {
            let outcome = save.run(accounts).await;
            if let Err(failure) = save.set_hold(Duration::ZERO).await {
                tracing::debug!(%failure, "the hold of a snapshot stays until it expires");
            }
            drop(slot);
            _ = done.send(outcome);
        });
        let stopped = |_| Err(failed(FailureKind::Unavailable, "the node is stopping"));
        let last = stream::once(async move { outcome.await.unwrap_or_else(stopped) });
        Ok(stream::poll_fn(move |context| pieces.poll_recv(context)).map(Ok).chain(last).boxed())
    }

    /// Also checks the caller's rights.
    async fn accounts_to_save(&self) -> Result<Accounts, Failure> {
        self.check(SNAPSHOT, Access::Read, &KeyRange::all())?;
        let accounts = self.export_accounts().await?;
        if accounts.own && self.lacks_admin() {
            let why =
                "a snapshot includes the namespace's users: save as their root, or as an admin";
            return Err(Failure::new(FailureKind::PermissionDenied, why));
        }
        Ok(accounts)
    }
}

struct Save {
    client: Client,
    /// The name of its hold.
    hold: String,
    /// 0 until it is chosen.
    revision: i64,
    output: mpsc::Sender<SnapshotResponse>,
}

impl Save {
    /// Sends the database, and returns the response with its checksum.
    async fn run(&mut self, mut accounts: Accounts) -> Result<SnapshotResponse, Failure> {
        let state = match self.set_hold(HOLD_TTL).await {
            // A cluster with full disks or too many holds needs its backups all the same.
            Err(it) if matches!(it.kind, FailureKind::NoSpace | FailureKind::Precondition) => {
                self.client.state().await?
            }
            held => split_status(held?)?.0,
        };
        self.revision = state.revision;
        if state.accounts_version > accounts.version {
            accounts = self.client.accounts_to_save().await?;
        }
        let (namespace, revision) = (self.client.name.as_str(), self.revision);
        if !accounts.enabled && self.client.caller.as_ref().and_then(Caller::tenant).is_some() {
            tracing::warn!(
                namespace,
                "a snapshot lacks the cluster's users: an etcd that starts from it asks for no password"
            );
        }
        let outcome = tokio::select! {
            biased;
            sent = async { self.send_file(self.lay_out(accounts).await?).await } => sent,
            never = self.renew_hold() => match never {},
        };
        match &outcome {
            Ok(_) => tracing::info!(namespace, revision, "sent an etcd snapshot"),
            Err(failure) => tracing::info!(namespace, %failure, "an etcd snapshot has ended early"),
        }
        outcome.map_err(|it| if it.kind == FailureKind::Compacted { purged() } else { it })
    }

    /// Repeats a request that overload has refused, because the client could only start over.
    async fn ask(&self, request: Request) -> Result<Answer, Failure> {
        let operation = Operation::new(&self.client.name, request);
        loop {
            match self.client.ask(&operation).await {
                Err(it) if it.kind == FailureKind::TooManyRequests && !self.output.is_closed() => {}
                result => return result,
            }
            self.client.parts().runtime.sleep(RATE_PAUSE).await;
        }
    }

    async fn set_hold(&self, ttl: Duration) -> Result<Answer, Failure> {
        let ttl_ms = if mutant!("etcd-save-unheld") { 0 } else { ttl.as_millis() as u64 };
        let (name, revision) = (self.hold.clone(), self.revision);
        self.ask(Request::Hold(HoldRequest { name, revision, ttl_ms, ..Default::default() })).await
    }

    async fn renew_hold(&self) -> Infallible {
        loop {
            self.client.parts().runtime.sleep(RENEWAL_PERIOD).await;
            if let Err(failure) = self.set_hold(HOLD_TTL).await {
                tracing::debug!(%failure, "cannot renew the hold of a snapshot");
            }
        }
    }

    /// Runs `work` in the blocking pool, unless the client has gone.
    async fn on_pool<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, FileError> + Send + 'static,
    ) -> Result<T, Failure> {
        if self.output.is_closed() {
            return Err(failed(FailureKind::Unavailable, "its client has gone"));
        }
        let result = self.client.parts().runtime.blocking(work).await;
        result.map_err(|error| failed(FailureKind::Storage, error))
    }

    async fn add(&self, mut index: Index, entries: Vec<Entry>) -> Result<Index, Failure> {
        self.on_pool(move || entries.iter().try_for_each(|it| index.add(it)).map(|()| index)).await
    }

    async fn lay_out(&self, accounts: Accounts) -> Result<Encoder, Failure> {
        let directory = self.client.heads.context.sort_directory();
        let mut index = Index::new(self.revision, accounts, &directory);
        self.add_leases(&mut index).await?;
        // The pairs come last, because their export shows that no deletion was purged before it was read.
        let index = self.add_pairs(self.add_deletions(index).await?).await?;
        self.on_pool(move || index.finish()).await
    }

    /// Leases have no revisions. One that has ended meanwhile is added with its keys.
    async fn add_leases(&self, index: &mut Index) -> Result<(), Failure> {
        let mut first = 0;
        loop {
            let Some(Reply::Leases(page)) = self.ask(Request::Leases(first)).await?.reply else {
                return Err(unexpected());
            };
            page.leases.iter().for_each(|lease| index.add_lease(lease.id, lease.ttl));
            if page.next.is_empty() {
                return Ok(());
            }
            first = next_page(&page.next)?;
        }
    }

    /// A watcher may start at the compacted revision, and must get the deletions of that revision too.
    async fn add_deletions(&self, mut index: Index) -> Result<Index, Failure> {
        let (client, revision) = (&self.client, self.revision);
        let mut next = Some(Position { revision, sequence: 0 });
        while let Some(from) = next.filter(|it| it.revision == revision) {
            let page = client.log().read(&client.name, from, revision, &[KeyRange::all()]).await?;
            let mut entries = Vec::new();
            for change in page.changes {
                if change.version.is_some_and(|it| it.version == 0) {
                    let pair =
                        KeyValue { key: change.key, mod_revision: revision, ..Default::default() };
                    entries.push(Entry { pair, missing: None });
                }
            }
            (index, next) = (self.add(index, entries).await?, page.next);
        }
        Ok(index)
    }

    async fn add_pairs(&self, mut index: Index) -> Result<Index, Failure> {
        let mut request = ExportRequest { revision: self.revision, ..Default::default() };
        loop {
            let answer = self.ask(Request::Export(request.clone())).await?;
            let Some(Reply::Export(page)) = answer.reply else { return Err(unexpected()) };
            let mut entries = Vec::with_capacity(page.pairs.len());
            for Pair { key, value, create_revision, mod_revision, version, lease, lease_ttl } in
                page.pairs
            {
                if lease != 0 {
                    index.add_lease(lease, lease_ttl);
                }
                let pair = KeyValue { key, value, create_revision, mod_revision, version, lease };
                entries.push(Entry { pair, missing: None });
            }
            for missing in answer.missing {
                entries.get_mut(missing.pair as usize).ok_or_else(unexpected)?.missing =
                    Some(missing);
            }
            index = self.add(index, entries).await?;
            if page.next.is_empty() {
                return Ok(index);
            }
            request.start = page.next;
        }
    }

    async fn send_file(&self, mut encoder: Encoder) -> Result<SnapshotResponse, Failure> {
        let (mut left, mut batch) = (encoder.size(), Vec::<Entry>::new());
        let memory = ReplyMemory::new(self.client.admission());
        loop {
            let step = move || Ok((encoder.encode(batch), encoder.next_batch()?, encoder));
            let bytes;
            (bytes, batch, encoder) = self.on_pool(step).await?;
            self.send(bytes, &mut left).await?;
            if batch.is_empty() {
                let (rest, checksum) = self.on_pool(move || encoder.finish()).await?;
                self.send(rest, &mut left).await?;
                return Ok(self.response(checksum.to_vec().into(), 0));
            }
            // There are few saves, and each has one batch at a time, so they need not wait for memory.
            let missing = batch.iter().filter_map(|it| it.missing).map(|it| it.bytes as usize);
            memory.settle(missing.sum());
            self.insert_values(&mut batch).await?;
        }
    }

    async fn insert_values(&self, batch: &mut [Entry]) -> Result<(), Failure> {
        let positions = batch.iter().filter_map(|it| it.missing?.position).collect();
        let (client, allowance) = (&self.client, Allowance::default());
        let mut values = client.log().values(&client.name, positions, &allowance).await?;
        for Entry { pair, missing } in batch {
            if let Some(position) = missing.and_then(|it| it.position) {
                pair.value = values.remove(&position.sequence).ok_or_else(purged)?;
            }
        }
        Ok(())
    }

    /// Sends `bytes` if the caller still has the right, and subtracts them from `left`.
    async fn send(&self, mut bytes: Bytes, left: &mut u64) -> Result<(), Failure> {
        self.client.check(SNAPSHOT, Access::Read, &KeyRange::all())?;
        self.client.check_root(SNAPSHOT, &self.client.hub.accounts.table())?;
        while !bytes.is_empty() {
            let blob = bytes.split_to(bytes.len().min(PIECE_BYTES));
            *left = left.saturating_sub(blob.len() as u64);
            self.charge(blob.len()).await;
            let sent = self.output.send(self.response(blob, *left));
            if !matches!(self.client.parts().runtime.timeout(STALL_MAX, sent).await, Ok(Ok(()))) {
                return Err(failed(FailureKind::Unavailable, "its client has stopped reading"));
            }
        }
        Ok(())
    }

    /// Waits until the user's rate allows more, and counts `bytes` against it.
    async fn charge(&self, bytes: usize) {
        let Some(tenant) = self.client.caller.as_ref().and_then(Caller::tenant) else { return };
        let runtime = &self.client.parts().runtime;
        while tenant.check_rate(Work::Ordinary, runtime.now()).is_err() && !self.output.is_closed()
        {
            runtime.sleep(RATE_PAUSE).await;
        }
        tenant.charge(Work::Ordinary, runtime.now(), bytes as f64 / REQUEST_BYTES as f64);
    }

    fn response(&self, blob: Bytes, remaining_bytes: u64) -> SnapshotResponse {
        let header = self.client.header(self.revision);
        SnapshotResponse { header, remaining_bytes, blob, version: String::new() }
    }
}
