//! The wire format of one-shot transactions: validates a request, and builds its response.

use std::collections::HashSet;

use bytes::Bytes;
use cribwork_auth::{Access, Need, Rights, Space};
use cribwork_mvcc::one_shot::{
    Change, Condition, OneShot, Protocol, Reason, Receipt, Repeatable, State, Step,
};
use cribwork_proto::cribwork::steps::{self, change, condition, failure};
use cribwork_proto::keyspace::{Field, Keyed};
use cribwork_proto::kvrpcpb::{self, Context, PrewriteRequest, PrewriteResponse};
use cribwork_types::expiry::Expiry;
use cribwork_types::keyspace::Mode;
use cribwork_types::limits::{
    ONE_SHOT_BYTES_MAX, ONE_SHOT_KEYS_MAX, ONE_SHOT_OPERATIONS_MAX, STEP_BYTES_MAX,
};
use cribwork_types::redact::Shown;
use cribwork_types::{FeatureLevel, Timestamp, log_key, mutant};

use crate::request::call::{Call, list};
use crate::request::carried::read_spans;
use crate::request::checks;
use crate::request::failure::Failure;
use crate::request::kind::Kind;
use crate::request::needs::Needs;
use crate::request::subject::Subject;

/// A prewrite whose field `one_shot` is set.
pub(crate) struct OneShotRequest(pub(crate) PrewriteRequest);

impl OneShotRequest {
    fn steps(&self) -> &[steps::Step] {
        self.0.one_shot.as_ref().map_or(&[], |part| &part.steps)
    }

    fn reads(&self) -> &[kvrpcpb::KeyRange] {
        self.0.one_shot.as_ref().map_or(&[], |part| &part.reads)
    }

    /// The timestamp of the snapshot that the transaction has read, if there is one.
    pub(crate) fn read_ts(&self) -> Option<Timestamp> {
        self.0.one_shot.as_ref().map(|part| Timestamp(part.read_ts)).filter(|ts| ts.get() > 0)
    }

    /// The feature level that the request needs, and for what.
    pub(crate) fn needed_level(&self) -> (FeatureLevel, &'static str) {
        let mut changes = self.steps().iter().flat_map(|step| &step.changes);
        let is_two_phase = !self.0.try_one_pc && !self.0.use_async_commit;
        if changes.any(|change| change.ttl_ms().is_some() || is_append(change)) {
            return (FeatureLevel::APPLICATIONS, "expiring values and logs");
        }
        let level = match self.read_ts() {
            Some(_) => FeatureLevel::SAFEGUARDS,
            None if is_two_phase => FeatureLevel::APPLICATIONS,
            None => FeatureLevel::ONE_SHOT,
        };
        (level, "one-shot transactions")
    }

    /// Validates the request, and takes out its transaction and the spans of its own range that a 1PC has read.
    pub(crate) fn take_transaction(
        &mut self,
    ) -> Result<(OneShot, Vec<kvrpcpb::KeyRange>), Failure> {
        self.check()?;
        let read_ts = self.read_ts();
        let request = &mut self.0;
        let protocol = match (request.try_one_pc, request.use_async_commit) {
            (true, _) => Protocol::OnePhase,
            (false, true) => Protocol::Async {
                primary: std::mem::take(&mut request.primary_lock),
                secondaries: std::mem::take(&mut request.secondaries),
                ttl_ms: request.lock_ttl,
            },
            (false, false) => Protocol::TwoPhase {
                primary: std::mem::take(&mut request.primary_lock),
                ttl_ms: request.lock_ttl,
            },
        };
        let part = request.one_shot.take().unwrap_or_default();
        let steps = part.steps.into_iter().map(|it| step(it, read_ts)).collect::<Result<_, _>>()?;
        let read_ts = Timestamp(part.read_ts);
        let only_looks = part.only_receipt;
        let repeatable = part.receipt[..].try_into().ok();
        let repeatable = repeatable.map(|receipt| Repeatable { receipt, read_ts, only_looks });
        let start_ts = Timestamp(request.start_version);
        let txn = OneShot { steps, start_ts, protocol, repeatable };
        Ok((txn, part.reads))
    }

    /// Checks the fields of a transaction that has read a snapshot.
    fn check_reads(&self) -> Result<(), Failure> {
        let (request, Some(part)) = (&self.0, &self.0.one_shot) else { return Ok(()) };
        let (has_receipt, has_reads) = (!part.receipt.is_empty(), !part.reads.is_empty());
        let is_primary = request.try_one_pc || part.steps[0].key == request.primary_lock;
        let is_receipt = part.receipt.len() == size_of::<Receipt>();
        checks::without(
            "a receipt of this length",
            (has_receipt || part.only_receipt) && !is_receipt,
        )?;
        checks::without("a receipt on a secondary key", has_receipt && !is_primary)?;
        checks::without("a part with locks and reads", has_reads && !request.try_one_pc)?;
        let lacks_ts = (has_receipt || has_reads) && part.read_ts == 0;
        checks::without("a receipt or reads without a timestamp", lacks_ts)?;
        checks::without("a read above the start timestamp", part.read_ts > request.start_version)
    }

    fn check(&self) -> Result<(), Failure> {
        let (request, steps) = (&self.0, self.steps());
        checks::without("a one-shot transaction with mutations", !request.mutations.is_empty())?;
        checks::without("a one-shot transaction without keys", steps.is_empty())?;
        checks::without("a one-shot transaction without a timestamp", request.start_version == 0)?;
        let operations = steps.iter().map(|it| it.conditions.len() + it.changes.len()).sum();
        let others = &request.secondaries;
        let bytes_max = if steps.len() == 1 { STEP_BYTES_MAX } else { ONE_SHOT_BYTES_MAX };
        for (what, count, most) in [
            ("keys", steps.len().max(others.len() + 1), ONE_SHOT_KEYS_MAX),
            ("spans", self.reads().len(), ONE_SHOT_KEYS_MAX),
            ("conditions and changes", operations, ONE_SHOT_OPERATIONS_MAX),
            ("bytes", steps.iter().map(step_bytes).sum(), bytes_max),
            ("bytes of keys", others.iter().map(Bytes::len).sum(), ONE_SHOT_BYTES_MAX),
        ] {
            if count > most {
                let why =
                    format!("{count} {what} in a one-shot transaction, at most {most} are allowed");
                return Err(Failure::Refused(why));
            }
        }
        checks::key(&request.primary_lock)?;
        checks::keys(others)?;
        let mut seen = HashSet::with_capacity(steps.len());
        for step in steps {
            checks::key(&step.key)?;
            check_log(step)?;
            if !seen.insert(&step.key) {
                let key = Shown(&step.key);
                return Err(Failure::Refused(format!("key {key} appears in two steps")));
            }
        }
        self.check_reads()
    }
}

impl Call for OneShotRequest {
    type Response = PrewriteResponse;
    const KIND: Kind = Kind::OneShot;

    fn context(&self) -> Option<&Context> {
        self.0.context.as_ref()
    }

    fn weight(&self) -> usize {
        let bounds = |it: &kvrpcpb::KeyRange| it.start_key.len() + it.end_key.len();
        let reads = list(self.reads(), bounds) + list(read_spans(&self.0), bounds);
        list(self.steps(), step_bytes) + list(&self.0.secondaries, Bytes::len) + reads
    }
}

impl Keyed for OneShotRequest {
    const MODE: Option<Mode> = PrewriteRequest::MODE;

    fn visit_keys(&mut self, visit: &mut impl FnMut(Field<'_>)) {
        self.0.visit_keys(visit);
    }

    fn context_or_default(&mut self) -> &mut Context {
        self.0.context_or_default()
    }
}

impl Subject for OneShotRequest {
    fn first_key(&self) -> Option<&Bytes> {
        self.steps().first().map(|step| &step.key)
    }

    fn txn_ts(&self) -> Option<Timestamp> {
        self.0.txn_ts()
    }
}

impl Needs for OneShotRequest {
    /// A key that is only checked or returned gets a lock or a record too. The right to write includes that to read.
    fn needs(&self, rights: &Rights, now_ms: u64) -> Result<(), Need> {
        let unchecked = mutant!("one-shot-reads-unauthorized");
        let steps = self.steps().iter().filter(|step| !(unchecked && step.changes.is_empty()));
        rights.check_keys(Access::Write, Space::Txn, steps.map(|step| &step.key))?;
        for entries in self.steps().iter().filter_map(log_of).map(log_key::span) {
            rights.check_span(Access::Write, Space::Txn, &entries.start, &entries.end)?;
        }
        for span in self.reads() {
            rights.check_span(Access::Read, Space::Txn, &span.start_key, &span.end_key)?;
        }
        // A 1PC leaves no lock, so it names no primary and cannot hold back GC.
        if self.0.try_one_pc { Ok(()) } else { self.0.needs(rights, now_ms) }
    }
}

fn is_append(change: &steps::Change) -> bool {
    change.entry().is_some()
}

/// The prefix of the log to which `step` appends.
fn log_of(step: &steps::Step) -> Option<&[u8]> {
    log_key::prefix_of_counter(&step.key).filter(|_| step.changes.iter().any(is_append))
}

fn check_log(step: &steps::Step) -> Result<(), Failure> {
    if !step.changes.iter().any(is_append) {
        return Ok(());
    }
    let Some(prefix) = log_of(step).filter(|_| step.changes.iter().all(is_append)) else {
        return checks::unsupported("an append to a key that is no counter, or has other changes");
    };
    checks::key(&log_key::entry(prefix, u64::MAX))
}

/// Bytes of the key, and of the values that the step compares or puts.
fn step_bytes(step: &steps::Step) -> usize {
    let compared = step.conditions.iter().map(|it| match &it.kind {
        Some(condition::Kind::Equals(value)) => value.len(),
        _ => 0,
    });
    let put = step.changes.iter().map(|change| change.written_bytes(&step.key));
    step.key.len() + compared.chain(put).sum::<usize>()
}

fn change(wire: steps::Change) -> Result<Change, Failure> {
    let change = match wire.action().cloned() {
        Some(change::Kind::Put(value)) => checks::value(&value).map(|()| Change::Put(value))?,
        Some(change::Kind::Delete(_)) => Change::Delete,
        Some(change::Kind::Add(delta)) => Change::Add(delta),
        Some(change::Kind::Min(bound)) => Change::Min(bound),
        Some(change::Kind::Max(bound)) => Change::Max(bound),
        Some(change::Kind::Append(value)) => {
            checks::value(&value).map(|()| Change::Append(value))?
        }
        Some(change::Kind::Expiring(_)) | None => {
            return checks::unsupported("this kind of change");
        }
    };
    let Some(ttl_ms) = wire.ttl_ms() else { return Ok(change) };
    Expiry::After(ttl_ms).checked().map_err(Failure::Refused)?;
    Ok(Change::Expiring(Box::new(change), ttl_ms))
}

fn step(wire: steps::Step, read_ts: Option<Timestamp>) -> Result<Step, Failure> {
    let conditions = wire.conditions.into_iter().map(|it| match it.kind {
        Some(condition::Kind::Equals(value)) => Ok(Condition::Equals(value)),
        Some(condition::Kind::Exists(exists)) => Ok(Condition::Exists(exists)),
        Some(condition::Kind::Version(ts)) => Ok(Condition::Version(Timestamp(ts))),
        Some(condition::Kind::AtLeast(bound)) => Ok(Condition::AtLeast(bound)),
        Some(condition::Kind::AtMost(bound)) => Ok(Condition::AtMost(bound)),
        Some(condition::Kind::Unchanged(_)) if let Some(ts) = read_ts => {
            Ok(Condition::UnchangedSince(ts))
        }
        Some(condition::Kind::Unchanged(_)) | None => checks::unsupported("this kind of condition"),
    });
    let changes = wire.changes.into_iter().map(change);
    Ok(Step {
        key: wire.key,
        conditions: conditions.collect::<Result<_, _>>()?,
        changes: changes.collect::<Result<_, _>>()?,
        returns: wire.returns,
    })
}

fn state(state: State) -> steps::State {
    let (ttl_ms, deadline_ms) = Expiry::to_fields(state.expiry);
    steps::State { value: state.value, version: state.version.get(), deadline_ms, ttl_ms }
}

/// The response to a part that has committed or locked its keys. The caller adds the timestamp.
pub(crate) fn passed(states: Vec<State>, commit_before: Option<Timestamp>) -> PrewriteResponse {
    let outcome = steps::Outcome {
        states: states.into_iter().map(state).collect(),
        failure: None,
        commit_before: commit_before.unwrap_or_default().get(),
    };
    PrewriteResponse { one_shot: Some(outcome), ..Default::default() }
}

/// The response to a transaction that has failed at `step`.
pub(crate) fn failed(step: usize, reason: Reason) -> PrewriteResponse {
    let (reason, index, found) = match reason {
        Reason::Unmet { index, found } => (failure::Reason::Unmet, index, Some(state(found))),
        Reason::NotInteger => (failure::Reason::NotInteger, 0, None),
        Reason::Overflow => (failure::Reason::Overflow, 0, None),
        Reason::TooLarge => (failure::Reason::TooLarge, 0, None),
        Reason::Repeated(version) => {
            (failure::Reason::Repeated, 0, Some(state(State { version, ..State::default() })))
        }
        Reason::Expiring => (failure::Reason::Expiring, 0, None),
        Reason::BadCounter => (failure::Reason::BadCounter, 0, None),
        Reason::EntryTaken => (failure::Reason::EntryTaken, 0, None),
        Reason::LogDivided(counter) => (failure::Reason::LogDivided, 0, Some(state(counter))),
    };
    let (reason, step, index) = (reason.into(), step as u32, index as u32);
    let failure = Some(steps::Failure { reason, step, index, found });
    let outcome = steps::Outcome { failure, ..Default::default() };
    PrewriteResponse { one_shot: Some(outcome), ..Default::default() }
}
