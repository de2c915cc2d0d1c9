//! Reads of the raw API: plain keys without versions. Expired values are treated as absent.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_auth::Work;
use cribwork_mvcc::raw::{RawChecksum, RawScanOptions, raw_get, raw_scan_within, raw_ttl_left_s};
use cribwork_proto::keyspace::{Scope, scope_of};
use cribwork_proto::kvrpcpb::{
    ChecksumAlgorithm, KvPair, RawBatchGetRequest, RawBatchGetResponse, RawBatchScanRequest,
    RawBatchScanResponse, RawChecksumRequest, RawChecksumResponse, RawGetKeyTtlRequest,
    RawGetKeyTtlResponse, RawGetRequest, RawGetResponse, RawScanRequest, RawScanResponse,
};
use cribwork_router::LoadSample;
use cribwork_types::{Cf, KeyRange};
use tokio::task::yield_now;

use crate::commands::read::Read;
use crate::request::call::Call;
use crate::request::checks;
use crate::request::context::{raw_key, raw_span, scanned};
use crate::request::failure::Failure;
use crate::request::keyspace::decode_rows;
use crate::request::load;
use crate::request::lock_hints::LockHints;
use crate::request::needs::batch_scan_spans;
use crate::request::origin::Origin;
use crate::request::response::pairs_bytes;
use crate::scheduler::Scheduler;
use crate::scheduler::authorization::requests;
use crate::scheduler::budget::Allowance;
use crate::scheduler::command::{Command, PointRead, Step};
use crate::scheduler::covering::{Covering, Divisible};
use crate::scheduler::disk_reads::StepKind;
use crate::scheduler::paged_scan::{PagedScan, STEP_BYTES};
use crate::scheduler::snapshot::RangeSnapshot;

/// Maximum keys of a batch get that is served inline, and of one step of a larger one.
pub(super) const SMALL_BATCH_KEYS: usize = 128;

impl PointRead for RawGetRequest {
    fn touched(&self) -> Option<LoadSample> {
        load::raw([&self.key])
    }

    fn read(
        &self,
        snapshot: &RangeSnapshot<'_>,
        _: &LockHints,
        now_ms: u64,
        _: usize,
    ) -> Result<Step<RawGetResponse>, Failure> {
        checks::key(&self.key)?;
        let cf = checks::cf(&self.cf)?;
        raw_key(snapshot.range, &self.key)?;
        let value = raw_get(&snapshot.view, cf, &self.key, now_ms)?;
        let not_found = value.is_none();
        let value = value.unwrap_or_default();
        Ok(Step::all(RawGetResponse { value, not_found, ..Default::default() }))
    }
}

impl PointRead for RawBatchGetRequest {
    fn touched(&self) -> Option<LoadSample> {
        load::raw(&self.keys)
    }

    fn is_small(&self) -> bool {
        self.keys.len() <= SMALL_BATCH_KEYS
    }

    fn read(
        &self,
        snapshot: &RangeSnapshot<'_>,
        _: &LockHints,
        now_ms: u64,
        from: usize,
    ) -> Result<Step<RawBatchGetResponse>, Failure> {
        if from == 0 {
            checks::keys(&self.keys)?;
            self.keys.iter().try_for_each(|key| raw_key(snapshot.range, key))?;
        }
        let cf = checks::cf(&self.cf)?;
        let (mut pairs, mut bytes, mut next) = (Vec::new(), 0, from);
        while next < self.keys.len().min(from + SMALL_BATCH_KEYS) && bytes < STEP_BYTES {
            let key = &self.keys[next];
            if let Some(value) = raw_get(&snapshot.view, cf, key, now_ms)? {
                bytes += key.len() + value.len();
                pairs.push(KvPair { key: key.clone(), value, ..Default::default() });
            }
            next += 1;
        }
        let response = RawBatchGetResponse { pairs, ..Default::default() };
        Ok(Step { response, next: (next < self.keys.len()).then_some(next) })
    }
}

impl PointRead for RawGetKeyTtlRequest {
    fn touched(&self) -> Option<LoadSample> {
        load::raw([&self.key])
    }

    fn read(
        &self,
        snapshot: &RangeSnapshot<'_>,
        _: &LockHints,
        now_ms: u64,
        _: usize,
    ) -> Result<Step<RawGetKeyTtlResponse>, Failure> {
        checks::key(&self.key)?;
        let cf = checks::cf(&self.cf)?;
        raw_key(snapshot.range, &self.key)?;
        let rounded_up = |at_ms| raw_ttl_left_s(&snapshot.view, cf, &self.key, at_ms);
        // The nearest second, and at least one. Rounding up would report more than the TTL that was set, if this clock
        // is a millisecond behind the one that set it.
        let left = match rounded_up(now_ms + 500)? {
            None => rounded_up(now_ms)?,
            nearest => nearest,
        };
        let not_found = left.is_none();
        let ttl = left.unwrap_or_default();
        Ok(Step::all(RawGetKeyTtlResponse { ttl, not_found, ..Default::default() }))
    }
}

/// The `request_source` with which Cribwork's client asks a scan for TTLs. Each row's `commit_ts`, which raw rows do
/// not use, is then its TTL in seconds plus one. Without this an export takes a request for each key.
const WITH_TTL: &str = "cribwork-with-ttl";

/// The options of one scan request.
struct Scan {
    cf: Cf,
    key_only: bool,
    reverse: bool,
    with_ttl: bool,
    now_ms: u64,
}

impl Scan {
    fn rows(
        &self,
        snapshot: &RangeSnapshot<'_>,
        rest: &KeyRange,
        limit: usize,
    ) -> Result<Vec<KvPair>, Failure> {
        let Scan { cf, key_only, reverse, with_ttl, now_ms } = *self;
        let options = RawScanOptions { limit, key_only, reverse, now_ms };
        let found = raw_scan_within(&snapshot.view, cf, rest, &options, STEP_BYTES)?;
        let pair = |(key, value): (Bytes, Bytes)| {
            let ttl =
                if with_ttl { raw_ttl_left_s(&snapshot.view, cf, &key, now_ms)? } else { None };
            let commit_ts = ttl.map_or(0, |seconds| seconds + 1);
            Ok(KvPair { key, value, commit_ts, ..Default::default() })
        };
        found.into_iter().map(pair).collect()
    }

    /// Appends up to `limit` rows of `keys`, which lie in the range.
    async fn run(
        &self,
        scheduler: &Scheduler,
        snapshot: &RangeSnapshot<'_>,
        keys: KeyRange,
        limit: usize,
        allowance: &mut Allowance<'_>,
        found: &mut Vec<KvPair>,
    ) -> Result<(), Failure> {
        let mut pages = PagedScan::new(keys, self.reverse, limit);
        while let Some((rest, count)) = pages.step() {
            let rows =
                scheduler.disk.step(StepKind::Scan, || self.rows(snapshot, rest, count)).await?;
            allowance.take(pairs_bytes(&rows), rows.len())?;
            pages.advance(&rows);
            found.extend(rows);
            if pages.step().is_some() {
                allowance.next_step().await;
            }
        }
        Ok(())
    }
}

impl Read for RawScanRequest {
    async fn collect(
        &self,
        scheduler: &Scheduler,
        _: &Origin,
        allowance: &mut Allowance<'_>,
    ) -> Result<RawScanResponse, Failure> {
        let target = scheduler.target(self.context())?;
        let limit = checks::scan_limit(self.limit)?;
        let cf = checks::cf(&self.cf)?;
        let handle = scheduler.read(&target).await?;
        let snapshot = scheduler.open(&target, &handle)?;
        let (key_only, reverse) = (self.key_only, self.reverse);
        let with_ttl = self.context.as_ref().is_some_and(|it| it.request_source == WITH_TTL);
        let scan = Scan { cf, key_only, reverse, with_ttl, now_ms: scheduler.clock.now_ms() };
        let keys = scanned(self.start_key.clone(), self.end_key.clone(), reverse);
        let keys = raw_span(self.context(), snapshot.range, &keys)?;
        let mut kvs = Vec::new();
        scan.run(scheduler, &snapshot, keys, limit, allowance, &mut kvs).await?;
        target.replica.load().count(pairs_bytes(&kvs), || load::raw(kvs.iter().map(|kv| &kv.key)));
        Ok(RawScanResponse { kvs, ..Default::default() })
    }
}

impl Read for RawBatchScanRequest {
    async fn collect(
        &self,
        scheduler: &Scheduler,
        _: &Origin,
        allowance: &mut Allowance<'_>,
    ) -> Result<RawBatchScanResponse, Failure> {
        let target = scheduler.target(self.context())?;
        checks::count(self.ranges.len())?;
        let limit = checks::scan_limit(self.each_limit)?;
        let cf = checks::cf(&self.cf)?;
        let handle = scheduler.read(&target).await?;
        let snapshot = scheduler.open(&target, &handle)?;
        let (key_only, reverse) = (self.key_only, self.reverse);
        let scan =
            Scan { cf, key_only, reverse, with_ttl: false, now_ms: scheduler.clock.now_ms() };
        let mut kvs = Vec::new();
        for keys in batch_scan_spans(self) {
            let keys = raw_span(self.context(), snapshot.range, &keys)?;
            scan.run(scheduler, &snapshot, keys, limit, allowance, &mut kvs).await?;
            yield_now().await;
        }
        target.replica.load().count(pairs_bytes(&kvs), || load::raw(kvs.iter().map(|kv| &kv.key)));
        Ok(RawBatchScanResponse { kvs, ..Default::default() })
    }
}

impl Command for RawChecksumRequest {
    const COVERING: Option<Covering<Self>> = Self::DIVIDED;

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        origin: &Origin,
    ) -> Result<RawChecksumResponse, Failure> {
        let target = scheduler.target(self.context())?;
        checks::count(self.ranges.len())?;
        let known = self.algorithm == ChecksumAlgorithm::Crc64Xor as i32;
        checks::without("a checksum algorithm other than Crc64_Xor", !known)?;
        let handle = scheduler.read(&target).await?;
        let snapshot = scheduler.open(&target, &handle)?;
        let now_ms = scheduler.clock.now_ms();
        let scan = Scan { cf: Cf::Raw, key_only: false, reverse: false, with_ttl: false, now_ms };
        let mut sum = RawChecksum::default();
        for range in self.ranges {
            let keys = KeyRange { start: range.start_key, end: range.end_key };
            let keys = raw_span(self.context.as_ref(), snapshot.range, &keys)?;
            let mut pages = PagedScan::new(keys, false, usize::MAX);
            while let Some((rest, count)) = pages.step() {
                let mut rows = scheduler
                    .disk
                    .step(StepKind::Scan, || scan.rows(&snapshot, rest, count))
                    .await?;
                pages.advance(&rows);
                if scope_of(self.context.as_ref()) == Scope::Keyspace {
                    decode_rows(&mut rows)?;
                }
                rows.iter().for_each(|row| sum.add(&row.key, &row.value));
                yield_now().await;
            }
        }
        let RawChecksum { checksum, total_kvs, total_bytes } = sum;
        if let Some(tenant) = &origin.tenant {
            tenant.charge(Work::Ordinary, scheduler.runtime.now(), requests(total_bytes as usize));
        }
        Ok(RawChecksumResponse { checksum, total_kvs, total_bytes, ..Default::default() })
    }
}
