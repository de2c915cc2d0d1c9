//! Reads the change feed, and turns it into increments.

use std::time::Duration;

use cribwork_client::bulk::Retry;
use cribwork_client::feed::{Feed, FeedEvent, FeedOptions, Position};
use cribwork_types::{RuntimeExt, Timestamp, mutant};

use super::changes::ChangeWriter;
use super::copy::copy;
use super::holds::Holds;
use super::job::{Job, Tip};
use super::journal::Journal;
use super::namespaces::{Leases, have_changed};
use super::options::{Backup, NoIncrement};
use super::publish::Unpublished;
use super::run::Run;
use crate::chain::Link;
use crate::error::BackupError;
use crate::format::changes::Version;
use crate::format::{DataFile, Increment, KeyKind, Manifest};
use crate::progress::Stage;

/// How often an increment is read again because another writer, such as `follow`, has extended the chain first.
const ATTEMPTS_MAX: u32 = 5;
/// A feed without any event for this long causes a warning.
const STALL_WARNING: Duration = Duration::from_secs(60);
/// How often the etcd namespaces are checked while only their changes would make an increment due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The same for the settings and the security policy. Each check opens connections, which the cluster audits.
const RECORDS_POLL_INTERVAL: Duration = Duration::from_secs(30);

/// The changes after the end of the chain.
pub(super) struct Capture<'j> {
    job: &'j Job<'j>,
    feed: Feed,
    writer: ChangeWriter,
    /// When the namespaces, and the records, may be checked again, by the runtime clock.
    poll_at: Duration,
    poll_records_at: Duration,
}

impl<'j> Capture<'j> {
    pub(super) async fn open(job: &'j Job<'j>, base: &Link) -> Result<Self, NoIncrement> {
        let after = Some(Position::at(base.ts));
        let options = FeedOptions { spans: job.spans.clone(), after, unordered: true };
        // With the chain's cluster, so that a restore of some keys into that cluster does not end the chain.
        let source = cribwork_types::ClusterId(job.cluster_id);
        let client = &job.cluster.client;
        let feed =
            job.cluster.retry(|| client.resume_feed_for_backup(source, options.clone())).await?;
        let writer = ChangeWriter::new(base.ts, job.options.file_bytes);
        Ok(Self { job, feed, writer, poll_at: Duration::ZERO, poll_records_at: Duration::ZERO })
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
                    let deadline_ms =
                        self.feed.deadline_ms().filter(|_| !mutant!("increment-drops-deadline"));
                    let version = Version {
                        key: it.key,
                        commit_ts: it.commit_ts,
                        value: it.value,
                        deadline_ms,
                    };
                    let bytes = version.bytes();
                    self.writer.add(run, version).await?;
                    self.job.repository.progress.advance(bytes);
                    self.job.rate_limit.consume(bytes).await;
                }
                FeedEvent::Checkpoint(ts) => {
                    if self.writer.can_end_at(ts)
                        && (is_due(ts, self.writer.has_changes())
                            || (is_due(ts, true) && self.poll(base).await?))
                    {
                        break ts;
                    }
                }
            }
        };
        let (format, files) = self.writer.end(run, to).await?;
        let increment = Some(Increment {
            from: base.ts.get(),
            full: base.full,
            previous_sha256: base.sha256.clone(),
            has_raw: false,
            files,
        });
        Ok(Manifest { format, increment, ..self.job.manifest(tip, run, to)? })
    }

    /// True if some namespace, a setting or the security policy is found to have changed since `base`.
    async fn poll(&mut self, base: &Link) -> Result<bool, NoIncrement> {
        let job = self.job;
        let now = job.cluster.runtime.now();
        if !job.has_all_keys() || now < self.poll_at {
            return Ok(false);
        }
        if now >= self.poll_records_at {
            self.poll_records_at = now + RECORDS_POLL_INTERVAL;
            if job.have_records_changed(base).await? {
                return Ok(true);
            }
        }
        self.poll_at = now + POLL_INTERVAL;
        Ok(have_changed(&*job.namespaces, &base.namespaces).await?)
    }

    async fn event(&mut self) -> Result<FeedEvent, NoIncrement> {
        let runtime = &*self.job.cluster.runtime;
        let mut retry = Retry::new(runtime);
        loop {
            match runtime.timeout(STALL_WARNING, self.feed.next()).await {
                Ok(Ok(event)) => return Ok(event),
                Ok(Err(error)) => retry.wait(error).await?,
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
    ) -> Result<Backup, NoIncrement> {
        let max_lag = self.check_cursor(tip).await?;
        let now = self.cluster.timestamp().await?;
        let from = tip.base().map_err(NoIncrement::Impossible)?.ts;
        // The cursor may stop holding the history during this run. If it is gone already, the feed says so.
        let lag = Duration::from_millis(now.physical_ms().saturating_sub(from.physical_ms()));
        let hold = if lag > max_lag / 2 { self.cluster.hold(from).await.ok() } else { None };
        let created = self.write_increment(tip, has_raw, now).await;
        if let Some(hold) = hold {
            hold.release().await;
        }
        created
    }

    pub(super) async fn write_increment(
        &self,
        tip: &mut Tip,
        has_raw: bool,
        now: Timestamp,
    ) -> Result<Backup, NoIncrement> {
        self.refuse_unfinished_restore(now).await?;
        // Only the raw keys can be resumed: the feed delivers changes in no order.
        let (run, journal) = match has_raw {
            true => match self.interrupted(tip, false).await? {
                Some(interrupted) => interrupted.into_parts(),
                None => self.resumable(tip, now, false),
            },
            false => (Run::new(self.repository, now), Journal::None),
        };
        let write = Box::pin(self.fill_increment(tip, &run, has_raw, now));
        self.journaled(&run, journal, write).await.map_err(|failure| failure.why)
    }

    async fn fill_increment(
        &self,
        tip: &mut Tip,
        run: &Run<'_>,
        has_raw: bool,
        now: Timestamp,
    ) -> Result<Backup, Unpublished> {
        self.repository.progress.begin(Stage::BackUp, None);
        // Raw keys come first, so that they are never newer than the increment's timestamp.
        let raw = if has_raw { copy(self, run, &KeyKind::RAW, now).await? } else { Vec::new() };
        let mut attempts = 1;
        loop {
            let mut manifest = self.catch_up(tip, run).await?;
            manifest.parts = raw.clone();
            manifest.increment.iter_mut().for_each(|increment| increment.has_raw = has_raw);
            match self.publish_increment(tip, run, manifest, Leases::Always).await {
                Err(it)
                    if it.error() == Some(&BackupError::Concurrent) && attempts < ATTEMPTS_MAX => {}
                published => return published,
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
    ) -> Result<Backup, Unpublished> {
        let holds = Holds::new(&*self.namespaces, run);
        let mut files: Vec<DataFile> = manifest.change_files().to_vec();
        let publish = async {
            let omitted = self.add_namespaces(tip, &holds, &mut manifest, leases).await?;
            files.extend(manifest.namespace_files().cloned());
            let begun = tip.link.as_ref().map(Link::reached);
            self.publish(tip, run, manifest, omitted, begun).await
        };
        let published: Result<Backup, Unpublished> = holds.during(publish).await;
        if matches!(&published, Err(it) if it.error() == Some(&BackupError::Concurrent)) {
            for file in files {
                if let Err(error) = self.repository.delete(&file.name).await {
                    tracing::info!(%error, "an unused file stays until its backup is pruned");
                }
            }
        }
        published
    }

    /// Writes the changes from the current end of the chain until now.
    async fn catch_up(&self, tip: &mut Tip, run: &Run<'_>) -> Result<Manifest, NoIncrement> {
        *tip = self.tip(tip).await?;
        let now = self.cluster.timestamp().await?;
        let mut capture = Capture::open(self, tip.base().map_err(NoIncrement::Impossible)?).await?;
        capture.next(tip, run, |checkpoint, _| checkpoint >= now).await
    }
}
