//! Copies keys from or to TiKV. Both clusters speak one protocol, so the two directions are alike.
//!
//! - `rows`: when two rows count as equal.
//! - `side`: reads and writes one of the clusters.
//! - `pass`: one pass over both clusters, which writes or reports their differences.
//! - `checkpoint`: the file from which a command resumes.
//! - `connect`: the client for TiKV.

mod checkpoint;
mod connect;
mod options;
mod pass;
mod rows;
mod side;

use std::pin::pin;
use std::time::Duration;

use cribwork_client::{ClientError, ServiceSafePoint};
use cribwork_types::{KeyRange, Timestamp};
use futures::TryStreamExt;
use serde::Serialize;

use self::checkpoint::Checkpoint;
pub use self::connect::{check_raw_only, connect};
pub use self::options::CopyOptions;
use self::pass::{Mode, pass};
pub use self::side::Side;
use crate::{Observer, TransferError};

/// The code of [`ClientError::Unknown`].
const UNKNOWN_OUTCOME: &str = "CW-CLIENT-UNKNOWN";

/// The result of a copy.
#[derive(Default, Serialize)]
pub struct Report {
    /// The source's timestamp; null for raw keys.
    snapshot: Option<u64>,
    resumed: bool,
    /// The keys that this run has written and deleted.
    written: u64,
    deleted: u64,
    /// The keys that both clusters have, and their size with the values.
    verified: u64,
    bytes: u64,
    /// The keys that expire in the source, and not in the target; absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    lost_deadlines: Option<u64>,
}

/// A copy that has found its starting point, and has written nothing yet.
pub struct TikvCopy<'c> {
    source: Side,
    target: Side,
    flags: &'c CopyOptions,
    span: KeyRange,
    checkpoint: Checkpoint,
    resumed: bool,
    hold: Option<ServiceSafePoint>,
}

impl<'c> TikvCopy<'c> {
    /// Resumes the copy of `span` that the file `flags.state` records, or begins one.
    pub async fn begin(
        mut source: Side,
        target: Side,
        span: KeyRange,
        flags: &'c CopyOptions,
    ) -> Result<Self, TransferError> {
        if source.id == target.id {
            let hint = "name TiKV's PD in --from or --to, and Cribwork in --endpoints";
            return Err(TransferError::usage("the source and the target are the same", hint));
        }
        let keys = if flags.txn { "txn".to_owned() } else { format!("raw {}", flags.cf.name()) };
        let job = format!(
            "{keys} keys under 0x{} from {} to {}",
            hex::encode(&span.start),
            source.id,
            target.id
        );
        let found = Checkpoint::load(&flags.state, &job)?.filter(|_| !flags.replace);
        let resumed = found.is_some();
        if !resumed && !flags.replace && target.has_keys(&span).await? {
            let hint = "pass --replace to overwrite and delete them, or select other keys with --prefix or a keyspace";
            return Err(TransferError::new(
                "CW-TIKV-NOT-EMPTY",
                format!("{} already has such keys", target.name),
                hint,
            ));
        }
        let checkpoint = match found {
            Some(checkpoint) => checkpoint,
            None if flags.txn => {
                Checkpoint::new(job, Some(source.client.timestamp().await?.get()), &span.start)
            }
            None => Checkpoint::new(job, None, &span.start),
        };
        source.snapshot = checkpoint.snapshot.map(Timestamp);
        let hold = match source.snapshot {
            Some(ts) => {
                Some(source.client.keep_versions(ts, Duration::MAX).await.map_err(lost_snapshot)?)
            }
            None => None,
        };
        check_snapshot(&source).await?;
        Ok(Self { source, target, flags, span, checkpoint, resumed, hold })
    }

    /// The keys that are still to be written.
    fn rest(&self) -> Option<KeyRange> {
        self.checkpoint.next().map(|start| KeyRange { start, end: self.span.end.clone() })
    }

    /// True if the copy may delete or overwrite keys.
    pub async fn replaces_keys(&self) -> Result<bool, TransferError> {
        match self.rest() {
            Some(rest) => self.target.has_keys(&rest).await,
            None => Ok(false),
        }
    }

    pub async fn is_source_empty(&self) -> Result<bool, TransferError> {
        Ok(!self.source.has_keys(&self.span).await?)
    }

    /// The numbers of keys that the copy would delete, and that it would change.
    pub async fn count(&self, observer: &mut dyn Observer) -> Result<(u64, u64), TransferError> {
        let Some(rest) = self.rest() else { return Ok((0, 0)) };
        observer.begin("comparing");
        let (mut steps, mut deleted, mut changed) =
            (pin!(pass(&self.source, &self.target, rest, Mode::Count)), 0, 0);
        while let Some(step) = steps.try_next().await? {
            (deleted, changed) = (deleted + step.deleted, changed + step.changed);
            observer.advance(step.keys, step.bytes);
        }
        Ok((deleted, changed))
    }

    /// Writes what remains, and compares all keys. A failure leaves the state file only if there is something to resume,
    /// because the file keeps other copies from starting.
    pub async fn run(&mut self, observer: &mut dyn Observer) -> Result<Report, TransferError> {
        self.checkpoint.save(&self.flags.state)?;
        let outcome = self.write_and_compare(observer).await;
        let is_over = match &outcome {
            Ok(_) => true,
            // The write may still arrive.
            Err(error) if error.code() == UNKNOWN_OUTCOME => false,
            Err(_) => self.target.is_known_empty(&self.span).await,
        };
        let removed = if is_over { Checkpoint::remove(&self.flags.state) } else { Ok(()) };
        outcome.and_then(|report| removed.map(|()| report))
    }

    async fn write_and_compare(
        &mut self,
        observer: &mut dyn Observer,
    ) -> Result<Report, TransferError> {
        let rest = self.rest();
        let Self { source, target, flags, span, checkpoint, resumed, .. } = self;
        let mut report =
            Report { snapshot: checkpoint.snapshot, resumed: *resumed, ..Report::default() };
        if let Some(rest) = rest {
            observer.begin(if *resumed { "resuming" } else { "copying" });
            let mut steps = pin!(pass(source, target, rest, Mode::Write));
            while let Some(step) = steps.try_next().await? {
                checkpoint.advance(step.next.as_deref());
                checkpoint.save(&flags.state)?;
                (report.written, report.deleted) =
                    (report.written + step.written, report.deleted + step.deleted);
                observer.advance(step.keys, step.bytes);
            }
        }
        observer.begin("verifying");
        let mut steps = pin!(pass(source, target, span.clone(), Mode::Compare));
        while let Some(step) = steps.try_next().await? {
            (report.verified, report.bytes) =
                (report.verified + step.keys, report.bytes + step.bytes);
            if step.deadlines > 0 {
                *report.lost_deadlines.get_or_insert(0) += step.deadlines;
            }
            observer.advance(step.keys, step.bytes);
        }
        if let Some(count) = report.lost_deadlines {
            observer.warn(&format!(
                "TiKV cannot keep deadlines, so {count} of the copied keys will never expire there"
            ));
        }
        check_snapshot(source).await?;
        target.client.wait_for_cleanup().await;
        Ok(report)
    }

    /// Lets the source collect the snapshot.
    pub async fn release(self) {
        if let Some(hold) = self.hold {
            hold.release().await;
        }
    }
}

/// Fails if garbage collection has passed the snapshot. TiKV serves such a read without an error, and applications that
/// collect garbage themselves ignore service safe points.
async fn check_snapshot(source: &Side) -> Result<(), TransferError> {
    let Some(ts) = source.snapshot else { return Ok(()) };
    match source.client.gc_safe_point().await? {
        point if point > ts => Err(collected(format!("{ts} is below the GC safe point {point}"))),
        _ => Ok(()),
    }
}

fn lost_snapshot(error: ClientError) -> TransferError {
    match error {
        ClientError::Invalid { why, .. } => collected(why),
        error => error.into(),
    }
}

fn collected(why: String) -> TransferError {
    let hint = "run the command with --replace, which takes a new snapshot and writes only the differences";
    TransferError::new(
        "CW-TIKV-SNAPSHOT",
        format!("the source no longer has the snapshot: {why}"),
        hint,
    )
}
