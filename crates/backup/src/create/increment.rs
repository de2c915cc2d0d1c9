//! Reads the change feed, and turns it into increments.

use std::collections::BTreeMap;
use std::time::Duration;

use cribwork_client::feed::{Feed, FeedEvent, FeedOptions, Position};
use cribwork_types::{RuntimeExt, Timestamp};

use super::changes::ChangeWriter;
use super::copy::copy;
use super::holds::Holds;
use super::job::{Job, Tip};
use super::namespaces::{Leases, have_changed};
use super::options::{Created, NoIncrement};
use super::publish::Unpublished;
use super::run::Run;
use crate::chain::Link;
use crate::cluster::Backoff;
use crate::error::BackupError;
use crate::format::changes::Version;
use crate::format::{DataFile, INCREMENT_FORMAT, Increment, Keyspace, Manifest, Part};
use crate::progress::Stage;

/// How often an increment is read again because another writer, such as `follow`, has extended the chain first.
const ATTEMPTS_MAX: u32 = 5;
/// A feed without any event for this long causes a warning.
const STALL_WARNING: Duration = Duration::from_secs(60);
/// How often the etcd namespaces are checked while only their changes would make an increment due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The changes after the end of the chain.
pub(super) struct Capture<'j> {
    job: &'j Job<'j>,
    feed: Feed,
    writer: ChangeWriter,
    /// When the namespaces may be checked again, by the runtime clock.
    poll_at: Duration,
}

impl<'j> Capture<'j> {
    pub(super) async fn open(job: &'j Job<'j>, base: &Link) -> Result<Self, NoIncrement> {
        let after = Some(Position::at(base.ts));
        let options = FeedOptions { spans: job.spans.clone(), after, unordered: true };
        let feed = job.cluster.retry(|| job.cluster.client.feed(options.clone())).await?;
        let writer = ChangeWriter::new(base.ts, job.options.file_bytes);
        Ok(Self { job, feed, writer, poll_at: Duration::ZERO })
    }

    /// Writes changes into `run`, up to the first checkpoint that `is_due` accepts. That also learns whether anything
    /// has changed. Returns the manifest of an increment after `tip`, without raw keys and namespaces.
    pub(super) async fn next(
        &mut self,
        tip: &Tip,
        run: &Run<'_>,
        is_due: impl Fn(Timestamp, bool) -> bool,
    ) -> Result<Manifest, NoIncrement> {
        let base = tip.base().map_err(NoIncrement::Impossible)?;
        let to = loop {
            match self.event().await? {
                FeedEvent::Change(it) => {
                    let version = Version { key: it.key, commit_ts: it.commit_ts, value: it.value };
                    let bytes = version.bytes();
                    self.writer.add(run, version).await?;
                    self.job.repository.progress.advance(bytes);
                    self.job.rate_limit.consume(bytes).await;
                }
                FeedEvent::Checkpoint(ts) => {
                    if self.writer.can_end_at(ts)
                        && (is_due(ts, self.writer.has_changes())
                            || (is_due(ts, true) && self.poll_namespaces(base).await?))
                    {
                        break ts;
                    }
                }
            }
        };
        let increment = Some(Increment {
            from: base.ts.get(),
            full: base.full,
            previous_sha256: base.sha256.clone(),
            has_raw: false,
            files: self.writer.end(run, to).await?,
        });
        Ok(Manifest { format: INCREMENT_FORMAT, increment, ..self.job.manifest(tip, run, to)? })
    }

    /// True if some namespace is found to have changed since `base`.
    async fn poll_namespaces(&mut self, base: &Link) -> Result<bool, NoIncrement> {
        let (job, now) = (self.job, self.job.cluster.runtime.now());
        if !job.has_namespaces() || now < self.poll_at {
            return Ok(false);
        }
        self.poll_at = now + POLL_INTERVAL;
        Ok(have_changed(&*job.namespaces, &base.namespaces).await?)
    }

    async fn event(&mut self) -> Result<FeedEvent, NoIncrement> {
        let mut backoff = Backoff::default();
        loop {
            let runtime = &*self.job.cluster.runtime;
            match runtime.timeout(STALL_WARNING, self.feed.next()).await {
                Ok(Ok(event)) => return Ok(event),
                Ok(Err(error)) => backoff.wait(runtime, error).await?,
                Err(_) => tracing::warn!(
                    "the backup waits for the change feed; `cribwork feed status` says why"
                ),
            }
        }
    }
}

impl Job<'_> {
    /// Appends one increment that ends now or later, with a copy of the raw keys if `has_raw`.
    pub(super) async fn increment(
        &self,
        tip: &mut Tip,
        has_raw: bool,
    ) -> Result<Created, NoIncrement> {
        let max_lag = self.check_cursor(tip).await?;
        let (now, from) =
            (self.cluster.timestamp().await?, tip.base().map_err(NoIncrement::Impossible)?.ts);
        // The cursor may stop holding the history during this run. If it is gone already, the feed says so.
        let lag = Duration::from_millis(now.physical_ms().saturating_sub(from.physical_ms()));
        let hold = if lag > max_lag / 2 { self.cluster.hold(from).await.ok() } else { None };
        let created = self.write_increment(tip, has_raw, now).await;
        if let Some(hold) = hold {
            hold.release().await;
        }
        created
    }

    async fn write_increment(
        &self,
        tip: &mut Tip,
        has_raw: bool,
        now: Timestamp,
    ) -> Result<Created, NoIncrement> {
        self.refuse_unfinished_restore(now).await?;
        let (run, mut attempts) = (Run::new(self.repository, now), 1);
        self.repository.progress.begin(Stage::BackUp, None);
        // Raw keys come first, so that they are never newer than the increment's timestamp.
        let raw = match has_raw {
            true => Some(run.discard_on_error(self.copy_raw(&run, now).await).await?),
            false => None,
        };
        loop {
            let mut manifest = run.discard_on_error(self.catch_up(tip, &run).await).await?;
            if let (Some(raw), Some(increment)) = (&raw, &mut manifest.increment) {
                increment.has_raw = true;
                (manifest.parts, manifest.settings) = (raw.parts.clone(), raw.settings.clone());
            }
            match self.publish_increment(tip, &run, manifest, Leases::Always).await {
                Ok(created) => return Ok(created),
                Err(it) if it.error == BackupError::Concurrent && attempts < ATTEMPTS_MAX => {}
                Err(failure) => return Err(failure.discard(&run).await.into()),
            }
            attempts += 1;
        }
    }

    /// Adds the namespaces to an increment, and publishes it. If another writer has extended the chain first, it deletes
    /// the files that depend on `tip`.
    pub(super) async fn publish_increment(
        &self,
        tip: &mut Tip,
        run: &Run<'_>,
        mut manifest: Manifest,
        leases: Leases,
    ) -> Result<Created, Unpublished> {
        let holds = Holds::new(&*self.namespaces, run);
        let mut files: Vec<DataFile> = manifest.change_files().to_vec();
        let publish = async {
            self.add_namespaces(tip, &holds, &mut manifest, leases).await?;
            files.extend(manifest.namespace_files().cloned());
            self.publish(tip, manifest).await
        };
        let published: Result<Created, Unpublished> = holds.during(publish).await;
        if matches!(&published, Err(it) if it.error == BackupError::Concurrent) {
            for file in files {
                if let Err(error) = self.repository.delete(&file.name).await {
                    tracing::info!(%error, "an unused file stays until its backup is pruned");
                }
            }
        }
        published
    }

    async fn copy_raw(&self, run: &Run<'_>, now: Timestamp) -> Result<RawCopy, BackupError> {
        let parts = copy(self, run, &Keyspace::RAW, now).await?;
        Ok(RawCopy { parts, settings: self.settings().await? })
    }

    /// Writes the changes from the current end of the chain until now.
    async fn catch_up(&self, tip: &mut Tip, run: &Run<'_>) -> Result<Manifest, NoIncrement> {
        *tip = self.tip(tip).await?;
        let now = self.cluster.timestamp().await?;
        let mut capture = Capture::open(self, tip.base().map_err(NoIncrement::Impossible)?).await?;
        capture.next(tip, run, |checkpoint, _| checkpoint >= now).await
    }
}

/// What an increment copies besides the changes.
struct RawCopy {
    parts: Vec<Part>,
    settings: BTreeMap<String, String>,
}
