//! Makes a run resumable, and finds one that was interrupted.
//!
//! A run has a cursor of its own in the cluster, which keeps its snapshot for a while after its process has ended. The
//! entries of the journal name keys, so an encrypted backup encrypts them with a key for this run alone. That key is
//! stored in the cursor's position: only a user who may read those keys anyway sees it, and it vanishes with the cursor.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use cribwork_client::feed::{CursorInfo, CursorOptions, Position};
use cribwork_client::{ClientError, ServiceSafePoint};
use cribwork_types::{CodedError, Timestamp, mutant};
use futures_util::future::{Either, select};

use super::job::{Job, Tip};
use super::publish::Unpublished;
use super::run::Run;
use crate::error::BackupError;
use crate::format::journal::{self, Entry, RECORD_BYTES_MAX, Start};
use crate::format::{Keys, NewKey, names};

/// How long after its interruption a backup can be resumed, unless `max_lag` is shorter.
const RESUME_WINDOW: Duration = Duration::from_secs(3600);
/// The cursor is renewed this many times within that window.
const RENEWALS_PER_WINDOW: u32 = 12;
/// With a very short window, renewals would otherwise keep the placement driver busy.
const RENEW_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// A run that this process has taken over.
pub(super) struct Interrupted<'j> {
    pub(super) run: Run<'j>,
    position: Position,
    /// Protects the snapshot of a full backup.
    pub(super) hold: Option<ServiceSafePoint>,
}

/// How a run comes by its journal.
pub(super) enum Journal {
    /// It has none.
    None,
    New(Start),
    /// The position of its cursor.
    Resumed(Position),
}

impl<'j> Interrupted<'j> {
    pub(super) fn into_parts(self) -> (Run<'j>, Journal) {
        (self.run, Journal::Resumed(self.position))
    }
}

/// The keys of the journal whose cursor is at `position`.
fn keys_at(position: &Position) -> Option<Keys> {
    match &position.within {
        None => Some(Keys::default()),
        Some((_, identity)) => Keys::of_identity(str::from_utf8(identity).ok()?),
    }
}

/// True if the cause may pass by itself, and the files so far stay valid.
fn is_interruption(error: &BackupError) -> bool {
    match error {
        BackupError::Client(error) => error.is_transient(),
        BackupError::Storage { .. } => error.is_retryable(),
        _ => false,
    }
}

impl<'j> Job<'j> {
    fn start(&self, tip: &Tip, run: &str, is_full: bool) -> Start {
        let previous_sha256 = tip.link.as_ref().map(|link| link.sha256.clone());
        let tag = self.repository.keys.tag(run, &self.spans);
        Start {
            is_full,
            after: tip.number,
            previous_sha256,
            tag,
            has_keyspaces: self.has_keyspaces,
        }
    }

    /// A new run at `ts` that is to follow `tip`, and can be resumed.
    pub(super) fn resumable(&self, tip: &Tip, ts: Timestamp, is_full: bool) -> (Run<'j>, Journal) {
        let run = Run::new(self.repository, ts);
        let start = self.start(tip, &run.name, is_full);
        (run, Journal::New(start))
    }

    /// Takes over an interrupted full backup, or increment, that was to follow `tip`. It deletes the cursors of runs that
    /// nobody can resume any more.
    pub(super) async fn interrupted(
        &self,
        tip: &Tip,
        is_full: bool,
    ) -> Result<Option<Interrupted<'j>>, BackupError> {
        let cursors = match self.cluster.retry(|| self.cluster.client.cursors()).await {
            Err(error) if error.is_transient() => return Err(error.into()),
            listed => listed.unwrap_or_default(),
        };
        let mut found = None;
        // The names sort by time, and the newest run is preferred.
        for cursor in cursors.iter().rev().filter(|it| it.spans == self.spans) {
            let Some(run) = names::run_of_cursor(&cursor.name) else { continue };
            if !cursor.expired && cursor.lag <= cursor.max_lag {
                let start = match self.repository.read(&names::start(run), RECORD_BYTES_MAX).await {
                    // The run belongs to another location.
                    Err(BackupError::Missing { .. }) => continue,
                    Err(error) if error.is_defect() => None,
                    content => {
                        journal::decode::<Start>(&content?, &Keys::default()).map(|it| it.record)
                    }
                };
                if start == Some(self.start(tip, run, !is_full)) {
                    continue;
                }
                if found.is_none() && start == Some(self.start(tip, run, is_full)) {
                    found = self.take_over(cursor, run, is_full).await?;
                    if found.is_some() {
                        continue;
                    }
                }
            }
            self.delete_run_cursor(run).await;
        }
        Ok(found)
    }

    /// `None` if the run's files are of no use.
    async fn take_over(
        &self,
        cursor: &CursorInfo,
        run: &str,
        is_full: bool,
    ) -> Result<Option<Interrupted<'j>>, BackupError> {
        let (position, ts) = (cursor.position.clone(), cursor.position.complete_ts());
        let Some(keys) = keys_at(&position) else { return Ok(None) };
        if !self.keep_snapshot(run, &position).await? {
            return Ok(None);
        }
        let mut hold = None;
        if is_full {
            // The next steps can wait for longer than the cursor lasts, and nothing renews it yet.
            hold = match self.cluster.hold(ts).await {
                Err(BackupError::SnapshotGone(_)) => return Ok(None),
                held => Some(held?),
            };
            match self.refuse_destroyed(ts).await {
                Err(BackupError::Destroyed(_)) => return Ok(None),
                checked => checked?,
            }
        }
        let Some(mut run) = Run::resume(self.repository, run, ts, keys).await? else {
            return Ok(None);
        };
        if !self.has_reached(&run.inherited_marks).await? {
            return Ok(None);
        }
        // An increment copies a new namespace as it is now.
        let is_useful = |entry: &Entry| is_full || matches!(entry, Entry::Part(_));
        run.inherited.iter_mut().for_each(|entries| entries.retain(is_useful));
        Ok(Some(Interrupted { run, position, hold }))
    }

    /// Runs `work`, which writes and publishes `run`. After a failure, the run stays for another process if that can
    /// help, and is otherwise deleted.
    pub(super) async fn journaled<T>(
        &self,
        run: &Run<'_>,
        journal: Journal,
        work: impl Future<Output = Result<T, Unpublished>>,
    ) -> Result<T, Unpublished> {
        let outcome = match self.open_journal(run, journal).await {
            Err(error) => Err(error.into()),
            Ok(None) => work.await,
            Ok(Some(position)) => {
                match select(pin!(work), pin!(self.renew(run, &position))).await {
                    Either::Left((outcome, _)) | Either::Right((outcome, _)) => outcome,
                }
            }
        };
        let error = outcome.as_ref().err().and_then(Unpublished::error);
        if run.has_journal() && error.is_some_and(is_interruption) {
            return outcome;
        }
        if run.has_journal() {
            self.delete_run_cursor(&run.name).await;
        }
        match &outcome {
            Err(failure) => failure.discard(run).await,
            Ok(_) if run.has_journal() => run.discard_journal().await,
            Ok(_) => {}
        }
        outcome
    }

    /// Returns the position of the run's cursor; `None` if the run cannot be resumed.
    async fn open_journal(
        &self,
        run: &Run<'_>,
        journal: Journal,
    ) -> Result<Option<Position>, BackupError> {
        let start = match journal {
            Journal::New(start) if !mutant!("backup-without-hold") => start,
            Journal::Resumed(position) => return Ok(Some(position)),
            Journal::New(_) | Journal::None => return Ok(None),
        };
        // Both positions need the history above the run's timestamp.
        let position = match self.repository.keys.encrypts() {
            true => {
                let identity = Bytes::from(NewKey::generate(true).identity);
                Position::after(run.ts.next(), run.ts, identity)
            }
            false => Position::at(run.ts),
        };
        let Some(keys) = keys_at(&position) else { return Ok(None) };
        if !self.keep_snapshot(&run.name, &position).await? {
            return Ok(None);
        }
        run.start_journal(keys);
        let content = journal::encode(&start, None, &Keys::default());
        self.repository.write(&names::start(&run.name), content.into()).await?;
        Ok(Some(position))
    }

    fn window(&self) -> Duration {
        self.options.max_lag.map_or(RESUME_WINDOW, |max_lag| max_lag.min(RESUME_WINDOW))
    }

    /// Creates or renews the cursor of `run`. Returns false if the cluster refuses it.
    async fn keep_snapshot(&self, run: &str, position: &Position) -> Result<bool, ClientError> {
        let now_ms = self.cluster.timestamp().await?.physical_ms();
        let age = Duration::from_millis(now_ms.saturating_sub(position.ts.physical_ms()));
        let options = CursorOptions {
            spans: self.spans.clone(),
            after: Some(position.clone()),
            max_lag: Some(age + self.window()),
            reset: false,
        };
        let name = names::run_cursor(run);
        match self.cluster.retry(|| self.cluster.client.open_cursor(&name, options.clone())).await {
            Err(error) if error.is_transient() => Err(error),
            Err(error) => {
                tracing::info!(%error, "this backup cannot be resumed after an interruption");
                Ok(false)
            }
            Ok(_) => Ok(true),
        }
    }

    /// Never returns. A failure costs only the chance to resume.
    async fn renew<T>(&self, run: &Run<'_>, position: &Position) -> T {
        let interval = (self.window() / RENEWALS_PER_WINDOW).max(RENEW_INTERVAL_MIN);
        loop {
            self.cluster.runtime.sleep(interval).await;
            if let Err(error) = self.keep_snapshot(&run.name, position).await {
                tracing::info!(%error, "cannot renew the cursor of the running backup");
            }
        }
    }

    async fn delete_run_cursor(&self, run: &str) {
        let name = names::run_cursor(run);
        if let Err(error) = self.cluster.retry(|| self.cluster.client.delete_cursor(&name)).await {
            tracing::warn!(%error, name, "an unused cursor stays until a later backup deletes it");
        }
    }
}
