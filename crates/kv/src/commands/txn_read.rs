//! Snapshot reads of transactions.

use bytes::Bytes;
use cribwork_mvcc::{
    Dated, FoundVersion, KeySpan, ReadItem, ReadOptions, Reader, ScanOptions, scan_locks,
};
use cribwork_proto::kvrpcpb::{
    BatchGetRequest, BatchGetResponse, Context, GetRequest, GetResponse, IsolationLevel, KeyError,
    KvPair, LockInfo, ScanLockRequest, ScanLockResponse, ScanRequest, ScanResponse,
};
use cribwork_router::LoadSample;
use cribwork_types::{KeyRange, Timestamp, mutant};

use crate::commands::blocked_read::BlockedRead;
use crate::commands::raw_read::SMALL_BATCH_KEYS;
use crate::commands::read::Read;
use crate::concurrency::max_ts::ReadSet;
use crate::request::call::Call;
use crate::request::checks;
use crate::request::context::{Target, scanned, txn_key, txn_scan, txn_span};
use crate::request::failure::Failure;
use crate::request::key_error::lock_info;
use crate::request::load;
use crate::request::lock_hints::LockHints;
use crate::request::origin::Origin;
use crate::request::response::{KvResponse, pairs_bytes};
use crate::request::view::Isolated;
use crate::scheduler::Scheduler;
use crate::scheduler::budget::Allowance;
use crate::scheduler::command::{PointRead, Step};
use crate::scheduler::commit_wait::locks_in;
use crate::scheduler::disk_reads::StepKind;
use crate::scheduler::paged_scan::{PagedScan, STEP_BYTES, after};
use crate::scheduler::snapshot::RangeSnapshot;

/// Maximum locks that one `ScanLock` returns.
const LOCKS_MAX: usize = 16 * 1024;
/// Most bytes that one step reads under a request's own budget, whatever that allows.
const STEP_BUDGET_MAX: usize = 2 << 20;

/// The snapshot as the request's isolation level sees it. Read committed ignores locks, as in TiKV.
fn isolated<'h>(
    snapshot: &RangeSnapshot<'h>,
    context: Option<&Context>,
) -> Result<Isolated<'h>, Failure> {
    let level = context.map_or(IsolationLevel::Si.into(), |context| context.isolation_level);
    match IsolationLevel::try_from(level) {
        Ok(IsolationLevel::Si) => Ok(Isolated { view: snapshot.view, sees_locks: true }),
        Ok(IsolationLevel::Rc) => Ok(Isolated { view: snapshot.view, sees_locks: false }),
        Ok(IsolationLevel::RcCheckTs) => checks::unsupported("the isolation level RCCheckTS"),
        Err(_) => checks::unsupported(&format!("the isolation level {level}")),
    }
}

/// Refuses a read of `keys` if versions that it would see may be gone.
fn check_versions_kept(
    snapshot: &RangeSnapshot<'_>,
    keys: &[Bytes],
    ts: Timestamp,
) -> Result<(), Failure> {
    snapshot.check_read(ts)?;
    if mutant!("get-passes-destroyed") {
        return Ok(());
    }
    snapshot.destroyed.check_keys(keys, ts)
}

/// A deadline on the wire.
fn millis(deadline: Option<Timestamp>) -> u64 {
    deadline.map_or(0, Timestamp::physical_ms)
}

fn has_deadlines(pairs: &[KvPair]) -> bool {
    pairs.iter().any(|pair| pair.deadline_ms != 0)
}

fn pair((item, deadline): Dated) -> KvPair {
    match item {
        ReadItem::Pair(key, value) => {
            KvPair { key, value, deadline_ms: millis(deadline), ..Default::default() }
        }
        ReadItem::Locked(lock) => {
            let key = lock.key.clone();
            let error = KeyError { locked: Some(lock_info(*lock)), ..Default::default() };
            KvPair { key, error: Some(Box::new(error)), ..Default::default() }
        }
    }
}

/// Where a step of a batch get ends.
#[derive(Clone, Copy)]
enum StepLimit {
    /// After the value that reaches [`STEP_BYTES`]. Another step follows.
    Yield,
    /// Before the value that would exceed so many bytes. The response then ends.
    Budget(usize),
}

/// The values of `keys` at `ts` with their commit timestamps, up to `limit`, and the number of keys read.
fn versions(
    reader: &Reader<'_>,
    keys: &[Bytes],
    ts: Timestamp,
    options: &ReadOptions,
    limit: StepLimit,
) -> Result<(Vec<KvPair>, usize), Failure> {
    let mut pairs = Vec::with_capacity(keys.len());
    let mut bytes = 0;
    for (done, key) in keys.iter().enumerate() {
        if matches!(limit, StepLimit::Yield) && bytes >= STEP_BYTES {
            return Ok((pairs, done));
        }
        let key = key.clone();
        match reader.find(&key, ts, options).map_err(Failure::from) {
            Ok(None) => {}
            Ok(Some(FoundVersion { value, commit_ts, deadline })) => {
                bytes += key.len() + value.len();
                if matches!(limit, StepLimit::Budget(budget) if bytes > budget) {
                    return Ok((pairs, done));
                }
                let found = pair((ReadItem::Pair(key, value), deadline));
                pairs.push(KvPair { commit_ts: commit_ts.get(), ..found });
            }
            Err(Failure::Key(error)) => {
                pairs.push(KvPair { key, error: Some(error), ..Default::default() });
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok((pairs, keys.len()))
}

impl PointRead for GetRequest {
    fn touched(&self) -> Option<LoadSample> {
        load::txn([&self.key])
    }

    fn ts(&self) -> Timestamp {
        Timestamp(self.version)
    }

    fn keys(&self) -> &[Bytes] {
        std::slice::from_ref(&self.key)
    }

    fn needs_commit_ts(&self) -> bool {
        self.need_commit_ts
    }

    fn needs_time(&self, response: &GetResponse) -> bool {
        self.ts() == Timestamp::MAX && response.deadline_ms != 0
    }

    fn set_ts(&mut self, ts: Timestamp) {
        self.version = ts.get();
    }

    fn locks(outcome: &Result<GetResponse, Failure>) -> Vec<&LockInfo> {
        match outcome {
            Err(Failure::Key(error)) => error.locked.iter().collect(),
            _ => Vec::new(),
        }
    }

    fn read(
        &self,
        snapshot: &RangeSnapshot<'_>,
        hints: &LockHints,
        _: u64,
        _: usize,
    ) -> Result<Step<GetResponse>, Failure> {
        checks::key(&self.key)?;
        txn_key(snapshot.range, &self.key)?;
        check_versions_kept(snapshot, self.keys(), self.ts())?;
        let view = isolated(snapshot, self.context())?;
        let options = hints.options(self.context(), self.need_commit_ts);
        let found = hints.reader(&view).find(&self.key, self.ts(), &options)?;
        let not_found = found.is_none();
        let FoundVersion { value, commit_ts, deadline } = found.unwrap_or_default();
        let deadline_ms = millis(deadline);
        let commit_ts = if self.need_commit_ts { commit_ts.get() } else { 0 };
        Ok(Step::all(GetResponse {
            value,
            not_found,
            commit_ts,
            deadline_ms,
            ..Default::default()
        }))
    }
}

impl PointRead for BatchGetRequest {
    fn touched(&self) -> Option<LoadSample> {
        load::txn(&self.keys)
    }

    fn ts(&self) -> Timestamp {
        Timestamp(self.version)
    }

    fn keys(&self) -> &[Bytes] {
        &self.keys
    }

    fn is_small(&self) -> bool {
        self.keys.len() <= SMALL_BATCH_KEYS
    }

    fn needs_commit_ts(&self) -> bool {
        self.need_commit_ts
    }

    fn needs_time(&self, response: &BatchGetResponse) -> bool {
        self.ts() == Timestamp::MAX && has_deadlines(&response.pairs)
    }

    fn set_ts(&mut self, ts: Timestamp) {
        self.version = ts.get();
    }

    fn locks(outcome: &Result<BatchGetResponse, Failure>) -> Vec<&LockInfo> {
        outcome.as_ref().map_or(Vec::new(), |response| locks_in(&response.pairs))
    }

    fn read(
        &self,
        snapshot: &RangeSnapshot<'_>,
        hints: &LockHints,
        _: u64,
        from: usize,
    ) -> Result<Step<BatchGetResponse>, Failure> {
        if from == 0 {
            checks::keys(&self.keys)?;
            self.keys.iter().try_for_each(|key| txn_key(snapshot.range, key))?;
            check_versions_kept(snapshot, &self.keys, self.ts())?;
        }
        let view = isolated(snapshot, self.context())?;
        let options = hints.options(self.context(), self.need_commit_ts);
        let reader = hints.reader(&view);
        let keys = &self.keys[from..self.keys.len().min(from + SMALL_BATCH_KEYS)];
        let limit = match self.bytes_per_key as usize {
            0 => StepLimit::Yield,
            bytes => StepLimit::Budget(STEP_BUDGET_MAX.min(bytes * keys.len())),
        };
        let (mut pairs, done) = match self.need_commit_ts || self.bytes_per_key > 0 {
            true => versions(&reader, keys, self.ts(), &options, limit)?,
            false => {
                let (items, done) =
                    reader.batch_get_dated(keys, self.ts(), &options, STEP_BYTES)?;
                (items.into_iter().map(pair).collect(), done)
            }
        };
        if !self.need_commit_ts {
            pairs.iter_mut().for_each(|pair| pair.commit_ts = 0);
        }
        let next = from + done;
        if matches!(limit, StepLimit::Budget(_)) && done < keys.len() {
            let unread = (self.keys.len() - next) as u32;
            return Ok(Step::all(BatchGetResponse { pairs, unread, ..Default::default() }));
        }
        let response = BatchGetResponse { pairs, ..Default::default() };
        Ok(Step { response, next: Some(next).filter(|next| *next < self.keys.len()) })
    }
}

/// The keys that the result `pairs` of a scan says something about; `None` if there are none.
fn covered(request: &ScanRequest, pairs: &[KvPair]) -> Option<KeyRange> {
    let keys = scanned(request.start_key.clone(), request.end_key.clone(), request.reverse);
    if pairs.len() < request.limit as usize {
        return Some(keys);
    }
    let last = &pairs.last()?.key;
    Some(match request.reverse {
        true => KeyRange { start: last.clone(), ..keys },
        false => KeyRange { end: after(last), ..keys },
    })
}

/// Reads the rows that `request` asks for.
async fn scan(
    scheduler: &Scheduler,
    target: &Target,
    request: &ScanRequest,
    hints: &LockHints,
    allowance: &mut Allowance<'_>,
) -> Result<Vec<KvPair>, Failure> {
    let options = hints.options(request.context(), false);
    let ts = Timestamp(request.version);
    let (key_only, reverse) = (request.key_only, request.reverse);
    let keys = scanned(request.start_key.clone(), request.end_key.clone(), reverse);
    let handle = scheduler.read_at(target, ReadSet::Spans(&[KeySpan::of(&keys)]), ts).await?;
    let snapshot = scheduler.open(target, &handle)?;
    snapshot.check_read(ts)?;
    let mut view = isolated(&snapshot, request.context())?;
    txn_scan(snapshot.range, &request.start_key)?;
    // A sampled scan returns every n-th row, starting with the first.
    let sample = (request.sample_step as usize).max(1);
    let mut pages = PagedScan::new(keys, reverse, (request.limit as usize).saturating_mul(sample));
    let (mut pairs, mut count) = (Vec::new(), 0_usize);
    let mut steps = 0;
    while let Some((rest, limit)) = pages.step() {
        let span = txn_span(snapshot.range, rest);
        steps += 1;
        // Each step seeks the next lock, past all deleted ones. If there is none, one such search is enough.
        if steps == 2 && view.sees_locks {
            let first = || scan_locks(&snapshot.view, &span, Timestamp::MAX, 1);
            view.sees_locks = !scheduler.disk.step(StepKind::Scan, first).await?.is_empty();
        }
        let scan = ScanOptions { ts, limit, key_only, reverse };
        let read = || hints.reader(&view).scan_dated(&span, &scan, &options, STEP_BYTES);
        let items = scheduler.disk.step(StepKind::Scan, read).await?;
        let mut rows: Vec<KvPair> = items.into_iter().map(pair).collect();
        pages.advance(&rows);
        rows.retain(|row| {
            count += 1;
            row.error.is_some() || (count - 1).is_multiple_of(sample)
        });
        allowance.take(pairs_bytes(&rows), rows.len())?;
        pairs.extend(rows);
        if pages.step().is_some() {
            allowance.next_step().await;
        }
    }
    if let Some(keys) = covered(request, &pairs).filter(|_| !mutant!("scan-passes-destroyed")) {
        snapshot.destroyed.check_span(&keys, &snapshot.range.span, ts)?;
    }
    Ok(pairs)
}

impl Read for ScanRequest {
    fn needs_time(&self, response: &ScanResponse) -> bool {
        Timestamp(self.version) == Timestamp::MAX && has_deadlines(&response.pairs)
    }

    fn set_ts(&mut self, ts: Timestamp) {
        self.version = ts.get();
    }

    async fn collect(
        &self,
        scheduler: &Scheduler,
        origin: &Origin,
        allowance: &mut Allowance<'_>,
    ) -> Result<ScanResponse, Failure> {
        let target = scheduler.target(self.context())?;
        let mut blocked = BlockedRead::new(origin, self.context(), Timestamp(self.version), false);
        let pairs = loop {
            let pairs = scan(scheduler, &target, self, &blocked.hints, allowance).await?;
            if !blocked.gets_past(scheduler, &target, locks_in(&pairs)).await? {
                break pairs;
            }
            drop(pairs);
            allowance.restart();
        };
        let keys = || load::txn(pairs.iter().map(|pair| &pair.key));
        target.replica.load().count(pairs_bytes(&pairs), keys);
        Ok(ScanResponse { pairs, ..Default::default() })
    }
}

impl Read for ScanLockRequest {
    async fn collect(
        &self,
        scheduler: &Scheduler,
        _: &Origin,
        allowance: &mut Allowance<'_>,
    ) -> Result<ScanLockResponse, Failure> {
        let target = scheduler.target(self.context())?;
        let limit = match self.limit as usize {
            limit @ 1..=LOCKS_MAX => limit,
            _ => LOCKS_MAX + 1,
        };
        let max_ts = Timestamp(self.max_version);
        let keys = KeyRange { start: self.start_key.clone(), end: self.end_key.clone() };
        scheduler.wait_for_parked(target.replica.range_id()).await?;
        // A scan for all locks up to `max_ts` must also wait for in-flight commits up to that timestamp.
        let handle =
            scheduler.read_at(&target, ReadSet::Spans(&[KeySpan::of(&keys)]), max_ts).await?;
        let snapshot = scheduler.open(&target, &handle)?;
        let span = txn_span(snapshot.range, &keys);
        let read = || scan_locks(&snapshot.view, &span, max_ts, limit);
        let locks = scheduler.disk.step(StepKind::Scan, read).await?;
        if locks.len() > LOCKS_MAX {
            return too_many_locks();
        }
        let locks = locks.into_iter().map(lock_info).collect();
        let response = ScanLockResponse { locks, ..Default::default() };
        allowance.take(response.weight(), response.locks.len())?;
        Ok(response)
    }
}

/// Refuses the request. The list is not truncated, because a short list means that there are no more locks.
fn too_many_locks() -> Result<ScanLockResponse, Failure> {
    let why = format!("more than {LOCKS_MAX} locks in one answer: request fewer");
    Err(Failure::Refused(why))
}
