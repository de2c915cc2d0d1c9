//! The leader's side of one-shot transactions, without lock waits.

use bytes::Bytes;
use cribwork_proto::cribwork::steps::failure::Reason;
use cribwork_proto::cribwork::steps::{Failure, Outcome, Part, State, Step, change, condition};
use cribwork_proto::kvrpcpb::{self as kv, Op};

use super::{Data, Record, locked};

fn integer(value: &Option<Bytes>) -> Result<Option<i64>, (Reason, u32)> {
    let parse = |value: &Bytes| String::from_utf8_lossy(value).parse::<i64>();
    value.as_ref().map(parse).transpose().map_err(|_| (Reason::NotInteger, 0))
}

/// Returns the key's new value, or why there is none and the index of the condition.
fn evaluate(step: &Step, before: &State) -> Result<Option<Bytes>, (Reason, u32)> {
    let mut value = before.value.clone();
    for (index, condition) in (0..).zip(&step.conditions) {
        let holds = match condition.kind.as_ref().unwrap() {
            condition::Kind::Equals(wanted) => value.as_ref() == Some(wanted),
            condition::Kind::Exists(exists) => value.is_some() == *exists,
            condition::Kind::Version(version) => before.version == *version,
            condition::Kind::Unchanged(_) => unreachable!("only nodes send it"),
            condition::Kind::AtLeast(bound) => integer(&value)?.unwrap_or(0) >= *bound,
            condition::Kind::AtMost(bound) => integer(&value)?.unwrap_or(0) <= *bound,
        };
        if !holds {
            return Err((Reason::Unmet, index));
        }
    }
    let text = |number: i64| Some(Bytes::from(number.to_string()));
    for change in &step.changes {
        value = match change.kind.clone().unwrap() {
            change::Kind::Put(value) => Some(value),
            change::Kind::Delete(_) => None,
            change::Kind::Append(_) | change::Kind::Expiring(_) => {
                panic!("the fake store has no logs and no deadlines")
            }
            change::Kind::Add(n) => {
                text(integer(&value)?.unwrap_or(0).checked_add(n).ok_or((Reason::Overflow, 0))?)
            }
            change::Kind::Min(n) => text(integer(&value)?.unwrap_or(n).min(n)),
            change::Kind::Max(n) => text(integer(&value)?.unwrap_or(n).max(n)),
        };
    }
    Ok(value)
}

impl Data {
    fn state(&self, key: &Bytes, at: u64) -> State {
        let value = self.read(key, at);
        let puts = self.writes.get(key).into_iter().flatten().filter(|it| it.op == Op::Put);
        let version = puts.map(|record| record.commit).filter(|ts| *ts <= at).max();
        State { version: value.as_ref().and(version).unwrap_or(0), value, ..Default::default() }
    }

    pub(super) fn one_shot(
        &mut self,
        request: &kv::PrewriteRequest,
        part: &Part,
    ) -> kv::PrewriteResponse {
        let start = request.start_version;
        let refuse = |error| kv::PrewriteResponse { errors: vec![error], ..Default::default() };
        let respond = |states, failure| kv::PrewriteResponse {
            one_shot: Some(Outcome { states, failure, commit_before: 0 }),
            ..Default::default()
        };
        let records: Vec<_> =
            part.steps.iter().flat_map(|it| self.record(&it.key, start)).collect();
        if let Some(commit_ts) = records.iter().copied().find(|ts| *ts > 0) {
            let returning = part.steps.iter().filter(|step| step.returns);
            let states = returning.map(|step| self.state(&step.key, commit_ts)).collect();
            return kv::PrewriteResponse { one_pc_commit_ts: commit_ts, ..respond(states, None) };
        }
        if !records.is_empty() {
            let reason = kv::write_conflict::Reason::SelfRolledBack.into();
            let conflict = Some(kv::WriteConflict { reason, ..Default::default() });
            return refuse(kv::KeyError { conflict, ..Default::default() });
        }
        let locks = part.steps.iter().filter_map(|step| self.locks.get(&step.key));
        let others = locks.filter(|(lock, _)| lock.lock_version != start);
        let errors: Vec<_> = others.map(|(lock, _)| locked(lock)).collect();
        if !errors.is_empty() {
            return kv::PrewriteResponse { errors, ..Default::default() };
        }
        let (mut states, mut values, mut least) = (Vec::new(), Vec::new(), self.max_ts.max(start));
        for (at, step) in (0..).zip(&part.steps) {
            let before = self.state(&step.key, u64::MAX);
            let value = match evaluate(step, &before) {
                Ok(value) => value,
                Err((reason, index)) => {
                    self.roll_back(&step.key, start);
                    let (reason, found) = (reason.into(), Some(before));
                    return respond(Vec::new(), Some(Failure { reason, step: at, index, found }));
                }
            };
            let commits = self.writes.get(&step.key).into_iter().flatten();
            least = commits.map(|record: &Record| record.commit).fold(least, u64::max);
            let version = if step.changes.is_empty() { before.version } else { 0 };
            states.extend(step.returns.then(|| State {
                value: value.clone(),
                version,
                ..Default::default()
            }));
            values.push(value);
        }
        let least = self.lock_part(request, part, values, least + 1);
        if !request.try_one_pc {
            return kv::PrewriteResponse { min_commit_ts: least, ..respond(states, None) };
        }
        part.steps.iter().for_each(|step| self.settle(&step.key, start, least));
        kv::PrewriteResponse { one_pc_commit_ts: least, ..respond(states, None) }
    }

    /// Locks the keys that have no lock yet, and returns the locks' `min_commit_ts`.
    fn lock_part(
        &mut self,
        request: &kv::PrewriteRequest,
        part: &Part,
        values: Vec<Option<Bytes>>,
        mut least: u64,
    ) -> u64 {
        for (step, value) in part.steps.iter().zip(values) {
            let op = match value {
                _ if step.changes.is_empty() => Op::Lock,
                Some(_) => Op::Put,
                None => Op::Del,
            };
            let lock = kv::LockInfo {
                primary_lock: request.primary_lock.clone(),
                lock_version: request.start_version,
                key: step.key.clone(),
                lock_ttl: request.lock_ttl,
                lock_type: op.into(),
                min_commit_ts: least,
                use_async_commit: request.use_async_commit,
                secondaries: request.secondaries.clone(),
                ..Default::default()
            };
            let entry = self.locks.entry(step.key.clone());
            least = entry.or_insert((lock, value.unwrap_or_default())).0.min_commit_ts;
        }
        least
    }
}
