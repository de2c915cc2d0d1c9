//! Writes increments until it is told to stop.

use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use cribwork_client::Client;
use cribwork_types::{CodedError, RuntimeExt, Timestamp, mutant};
use futures_util::future::{Either, select};

use super::increment::Capture;
use super::job::{Job, Tip};
use super::namespaces::Leases;
use super::options::{Backup, CreateOptions, Created, FullReason, NoIncrement};
use super::run::Run;
use crate::cluster::namespaces::is_purged;
use crate::error::BackupError;
use crate::repository::Repository;

/// While nothing changes, an empty increment is written this often.
const IDLE_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The cursor moves at least this many times within its `max_lag`, so that it does not expire.
const MOVES_PER_MAX_LAG: u32 = 4;
/// How long the last increment may take after the request to stop.
const STOP_WAIT: Duration = Duration::from_secs(10);
/// The pause after a failure. It doubles with each further one, up to the maximum.
const PAUSE: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// A storage that refuses this often in a row, such as a full disk, ends the command. An outage does not count.
const STORAGE_FAILURES_MAX: u32 = 6;
/// After a planned full backup has failed, increments go on for this many times its duration before the next attempt.
const FULL_RETRY_FACTOR: u32 = 4;
/// A full backup is resumed after this many failures in a row, and then given up.
const RESUMES_MAX: u32 = 3;
/// How often the files of the whole chain since the last full backup are checked for presence.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// Options of [`Repository::follow`].
#[derive(Clone, Debug)]
pub struct FollowOptions {
    /// The options of each backup. `full` is ignored, and `no_cursor` must be false.
    pub create: CreateOptions,
    /// The time between two increments while keys change.
    pub interval: Duration,
    /// Takes a full backup whenever the newest one is this old.
    pub full_every: Option<Duration>,
}

/// What [`Repository::follow`] reports.
#[derive(Clone, Copy, Debug)]
pub enum FollowEvent<'e> {
    /// A backup was added to the chain.
    Created(&'e Created),
    /// A step has failed, and will be tried again.
    Retrying(&'e BackupError),
}

impl Repository {
    /// Implements [`Self::follow`]. It reports each backup, and each failure after which it tries again.
    #[doc(hidden)]
    pub async fn append_until(
        &self,
        client: &Client,
        options: &FollowOptions,
        stop: impl Future<Output = ()> + Send,
        report: impl Fn(Result<&Backup, &BackupError>) + Send + Sync,
    ) -> Result<bool, BackupError> {
        let (job, stop_at) = (Job::new(self, client, &options.create).await?, OnceLock::new());
        let follower = Follower {
            job: &job,
            options,
            report: &report,
            stop_at: &stop_at,
            tip: Tip::default(),
            failures: 0,
            storage_failures: 0,
            awaits_restore: false,
            full_not_before: Duration::ZERO,
            recheck_at: self.runtime.now() + RECHECK_INTERVAL,
        };
        let stopping = async {
            stop.await;
            let last_increment = async {
                if let Ok(now) = job.cluster.timestamp().await {
                    stop_at.get_or_init(|| now);
                }
                std::future::pending::<()>().await;
            };
            // Cancelling the follower is as safe as killing the process.
            let _ = self.runtime.timeout(STOP_WAIT, last_increment).await;
        };
        match select(pin!(follower.run()), pin!(stopping)).await {
            Either::Left((outcome, _)) => outcome.map(|()| true),
            Either::Right(_) => Ok(false),
        }
    }
}

type Report<'r> = dyn Fn(Result<&Backup, &BackupError>) + Send + Sync + 'r;

struct Follower<'f> {
    job: &'f Job<'f>,
    options: &'f FollowOptions,
    report: &'f Report<'f>,
    /// The timestamp that the chain must reach before the command ends.
    stop_at: &'f OnceLock<Timestamp>,
    tip: Tip,
    /// Failures since the last backup, and those of the storage among them.
    failures: u32,
    storage_failures: u32,
    /// The last increment was dropped, because it may have ended inside a restore.
    awaits_restore: bool,
    /// By the runtime clock, as is `recheck_at`.
    full_not_before: Duration,
    recheck_at: Duration,
}

/// Why increments have ended without an error.
enum Ended {
    Stopped,
    /// A full backup is due, at the end of the last increment.
    FullDue(Timestamp),
    /// It is time to check that the chain can still be restored.
    RecheckDue,
}

impl Follower<'_> {
    async fn run(mut self) -> Result<(), BackupError> {
        loop {
            let Err(error) = self.attempt().await else { return Ok(()) };
            self.storage_failures +=
                u32::from(matches!(error, BackupError::Storage { .. }) && !error.is_retryable());
            let may_pass = match &error {
                BackupError::Client(error) => error.is_transient() || is_purged(error),
                BackupError::Storage { .. } => self.storage_failures < STORAGE_FAILURES_MAX,
                BackupError::Concurrent
                | BackupError::Destroyed(_)
                | BackupError::SnapshotGone(_)
                | BackupError::Unfinished(_) => true,
                _ => false,
            };
            if !may_pass {
                return Err(error);
            }
            (self.report)(Err(&error));
            let pause = PAUSE.saturating_mul(2_u32.saturating_pow(self.failures)).min(PAUSE_MAX);
            self.failures = self.failures.saturating_add(1);
            self.job.cluster.runtime.sleep(pause).await;
        }
    }

    /// Extends the chain from its current end, until the stop or an error.
    async fn attempt(&mut self) -> Result<(), BackupError> {
        let job = self.job;
        self.tip = job.tip(&self.tip).await?;
        // Without a feed, every backup would be a full one.
        if let Err(error) = job.cluster.retry(|| job.cluster.client.cursors()).await {
            return Err(match NoIncrement::from(error) {
                NoIncrement::Impossible(_) => BackupError::NoFeed,
                NoIncrement::Failed(error) => error,
            });
        }
        // An increment would end the chance to resume, so this comes first. A repeated failure must not stop them.
        if self.failures <= RESUMES_MAX
            && let Some(interrupted) = job.interrupted(&self.tip, true).await?
        {
            let backup = job.resume_full(&mut self.tip, interrupted).await?;
            self.created(&backup);
        }
        let mut own_full = None;
        loop {
            let (at, reason) = match self.increments().await {
                Ok(Ended::Stopped) => return Ok(()),
                Ok(Ended::RecheckDue) => {
                    self.tip = job.tip(&Tip::default()).await?;
                    self.recheck_at = job.cluster.runtime.now() + RECHECK_INTERVAL;
                    continue;
                }
                Ok(Ended::FullDue(ts)) => (Some(ts), FullReason::Requested),
                Err(NoIncrement::Impossible(FullReason::Unsupported)) => {
                    return Err(BackupError::NoFeed);
                }
                Err(NoIncrement::Impossible(reason)) => (None, reason),
                Err(NoIncrement::Failed(error)) => return Err(error),
            };
            // If no increment could follow the last full backup, the cause may persist.
            let is_repeated = own_full == Some(self.tip.number);
            if is_repeated {
                job.cluster.runtime.sleep(self.options.interval).await;
            }
            let begun = job.cluster.runtime.now();
            let backup = job.full(&mut self.tip, at, reason).await.inspect_err(|_| {
                let now = job.cluster.runtime.now();
                self.full_not_before = now + (now - begun) * FULL_RETRY_FACTOR;
            })?;
            self.created(&backup);
            if backup.created.manifest.cursor.is_none() && is_repeated {
                return Err(BackupError::NoCursor);
            }
            own_full = Some(backup.created.manifest.number);
        }
    }

    async fn increments(&mut self) -> Result<Ended, NoIncrement> {
        let (job, stop_at, runtime) = (self.job, self.stop_at, &self.job.cluster.runtime);
        let mut max_lag = job.check_cursor(&self.tip).await?;
        let base = self.tip.base().map_err(NoIncrement::Impossible)?;
        let earliest = self.earliest_end().await?;
        let (mut from, mut capture) = (base.ts, Capture::open(job, base).await?);
        let (mut started, mut behind) =
            (runtime.now(), elapsed(from, job.cluster.timestamp().await?));
        loop {
            let longest = max_lag / MOVES_PER_MAX_LAG;
            let busy = self.options.interval.min(longest);
            let idle = self.options.interval.max(IDLE_INTERVAL).min(longest);
            let is_due = |checkpoint, has_changes| match stop_at.get() {
                _ if checkpoint < earliest => false,
                Some(stop_at) => checkpoint >= *stop_at,
                None => behind + (runtime.now() - started) >= if has_changes { busy } else { idle },
            };
            let run = Run::new(job.repository, from);
            let manifest =
                run.discard_on_error(capture.next(&self.tip, &run, is_due).await).await?;
            (from, started, behind) = (manifest.ts(), runtime.now(), Duration::ZERO);
            if !mutant!("follow-saves-partial-restore") {
                let checked = job.refuse_unfinished_restore(from).await;
                self.awaits_restore = checked.is_err();
                run.discard_on_error(checked).await?;
            }
            let published = job.publish_increment(&mut self.tip, &run, manifest, Leases::IfChanged);
            let backup = match published.await {
                Ok(backup) => backup,
                Err(failure) => {
                    failure.discard(&run).await;
                    return Err(failure.why);
                }
            };
            // The feed has a backlog after a slow publication. Without time to read it, the next increment would end
            // at the first old checkpoint, and the chain would fall further behind with each one.
            started = started.max(runtime.now().saturating_sub(busy / 2));
            max_lag = backup.created.max_lag.unwrap_or(max_lag);
            self.created(&backup);
            let age = elapsed(self.tip.full_ts, from);
            let is_full_due = self.options.full_every.is_some_and(|every| age >= every);
            match stop_at.get() {
                Some(stop_at) if from >= *stop_at => return Ok(Ended::Stopped),
                None if started >= self.recheck_at => return Ok(Ended::RecheckDue),
                None if is_full_due && started >= self.full_not_before => {
                    return Ok(Ended::FullDue(from));
                }
                _ => {}
            }
        }
    }

    /// Where the next increment may end. Fails while an awaited restore is unfinished, so that its keys are read once.
    async fn earliest_end(&self) -> Result<Timestamp, NoIncrement> {
        if !self.awaits_restore {
            return Ok(Timestamp::ZERO);
        }
        // An older checkpoint could lie inside the restore at every attempt.
        let now = self.job.cluster.timestamp().await?;
        self.job.refuse_unfinished_restore(now).await?;
        Ok(now)
    }

    fn created(&mut self, backup: &Backup) {
        (self.failures, self.storage_failures) = (0, 0);
        (self.report)(Ok(backup));
    }
}

fn elapsed(from: Timestamp, to: Timestamp) -> Duration {
    Duration::from_millis(to.physical_ms().saturating_sub(from.physical_ms()))
}
