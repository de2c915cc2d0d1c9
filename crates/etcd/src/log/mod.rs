//! The rows of a namespace's log, which may be in the head or in any segment.
//!
//! A row never changes, and its position is never used again. So any replica that has it may serve it, and only the
//! absence of a row needs the range's leader.
//!
//! * `segment`: what that leader does.

pub(crate) mod segment;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_engine::{EngineSnapshot, cache_only};
use cribwork_namespace::{
    Answer, Failure, Position, Reply, Request, fill, keys, read_value, read_values, to_wire,
};
use cribwork_proto::etcd::cribwork::relay::{LogPage, Positions, ReadLog};
use cribwork_types::KeyRange;
use cribwork_types::namespace::Name;
use cribwork_types::quirk::{Quirk, hold_up};

use crate::admission::{Allowance, ReadJob};
use crate::errors::unexpected;
use crate::parts::EtcdParts;
use crate::reply_memory::INLINE_BYTES_MAX;
use crate::route::{Operation, Router};

/// Maximum number of values that an answer gets on the thread that serves it. Reading more is a long read.
const INLINE_VALUES_MAX: usize = 256;
/// A read checks whether it is still wanted after this many values.
const PAGE_VALUES: usize = 1024;
/// Maximum number of positions in one call.
const POSITIONS_MAX: usize = 8192;

/// Values by the sequence numbers of their positions.
pub(crate) type Values = BTreeMap<u64, Bytes>;

/// The value at `position`, if this store has it in a replica that is not known to be inconsistent.
fn local_value(
    parts: &EtcdParts,
    name: &Name,
    snapshot: &dyn EngineSnapshot,
    position: Position,
) -> Result<Option<Bytes>, Failure> {
    match parts.multi.replica_for_key(&keys::log(name, position)) {
        Some(replica) if !replica.is_inconsistent() => read_value(name, snapshot, position),
        _ => Ok(None),
    }
}

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Log {
    pub(crate) router: Arc<Router>,
}

impl Log {
    /// Inserts a few small values that are in this store's memory.
    pub(crate) fn fill_cached(
        &self,
        name: &Name,
        snapshot: &dyn EngineSnapshot,
        answer: &mut Answer,
    ) {
        let (mut values, mut bytes) = (0, 0);
        fill(answer, |wanted| {
            (values, bytes) = (values + 1, bytes + wanted.bytes as usize);
            if values > INLINE_VALUES_MAX || bytes > INLINE_BYTES_MAX {
                return None;
            }
            let position = wanted.position?;
            cache_only(|| local_value(&self.router.parts, name, snapshot, position))?.ok()?
        });
    }

    /// Inserts all values that `snapshot` has, even in a replica that is known to be inconsistent.
    pub(crate) async fn fill_stored(
        &self,
        name: &Name,
        snapshot: Arc<dyn EngineSnapshot>,
        mut answer: Answer,
        allowance: &Allowance,
    ) -> Result<Answer, Failure> {
        let name = name.clone();
        let read = move |_: &ReadJob| -> Result<Answer, Failure> {
            let positions =
                newest_first(answer.missing.iter().filter_map(|it| it.position).collect());
            let mut values = Values::new();
            read_values(&name, &*snapshot, &positions, |at, value| {
                values.extend(value.map(|value| (at.sequence, value)));
                true
            })?;
            fill(&mut answer, |wanted| values.get(&wanted.position?.sequence).cloned());
            Ok(answer)
        };
        self.router.pool.run(true, allowance, read).await
    }

    /// Reads values that are not empty. Those that were purged are left out.
    pub(crate) async fn values(
        &self,
        name: &Name,
        positions: Vec<Position>,
        allowance: &Allowance,
    ) -> Result<Values, Failure> {
        let is_long = positions.len() > INLINE_VALUES_MAX;
        let (parts, own_name) = (self.router.parts.clone(), name.clone());
        let read = move |job: &ReadJob| {
            let (snapshot, positions) = (parts.engine.snapshot(), newest_first(positions));
            let (mut values, mut absent) = (Vec::with_capacity(positions.len()), Vec::new());
            let mut left = &positions[..];
            while let Some(first) = left.first() {
                job.check()?;
                let replica = parts.multi.replica_for_key(&keys::log(&own_name, *first));
                let range = replica.filter(|it| !it.is_inconsistent()).map(|it| it.descriptor());
                let Some(range) = range else {
                    absent.extend_from_slice(take(&mut left, 1)?);
                    continue;
                };
                let count =
                    left.partition_point(|it| range.span.contains(&keys::log(&own_name, *it)));
                let page = take(&mut left, count.clamp(1, PAGE_VALUES))?;
                read_values(&own_name, &*snapshot, page, |at, value| {
                    match value {
                        Some(value) => values.push((at.sequence, value)),
                        None => absent.push(at),
                    }
                    true
                })?;
            }
            Ok::<_, Failure>((Values::from_iter(values), absent))
        };
        let (mut values, absent) = self.router.pool.run(is_long, allowance, read).await?;
        let mut absent = &absent[..];
        while !absent.is_empty() {
            let Reply::Values(found) = self.call(name, absent, Request::Fetch).await? else {
                return Err(unexpected());
            };
            let served = take(&mut absent, found.values.len())?;
            let found = served.iter().map(|it| it.sequence).zip(found.values);
            values.extend(found.filter(|(_, value)| !value.is_empty()));
        }
        Ok(values)
    }

    /// Deletes rows.
    pub(crate) async fn erase(&self, name: &Name, positions: Vec<Position>) -> Result<(), Failure> {
        let positions = newest_first(positions);
        let mut left = &positions[..];
        while !left.is_empty() {
            match self.call(name, left, Request::Erase).await? {
                Reply::Erased(count) => take(&mut left, count as usize)?,
                _ => return Err(unexpected()),
            };
        }
        Ok(())
    }

    /// A page of the changes of `wanted` from `from` on, up to the applied revision `until`. It may have holes unless
    /// the caller finds afterwards that the floor is not above `from`.
    pub(crate) async fn read(
        &self,
        name: &Name,
        from: Position,
        until: i64,
        wanted: &[KeyRange],
    ) -> Result<LogPage, Failure> {
        hold_up(Quirk::HeldRead, &*self.router.parts.runtime).await;
        let intervals = wanted.iter().map(to_wire).collect();
        let request = |_| Request::ReadLog(ReadLog { from: Some(from), until, intervals });
        match self.call(name, &[from], request).await? {
            Reply::Log(page) => Ok(page),
            _ => Err(unexpected()),
        }
    }

    /// Sends a request about `positions`, which must not be empty, to the range of the first.
    async fn call(
        &self,
        name: &Name,
        positions: &[Position],
        request: impl FnOnce(Positions) -> Request,
    ) -> Result<Reply, Failure> {
        let key = keys::log(name, positions[0]);
        let positions = positions[..positions.len().min(POSITIONS_MAX)].to_vec();
        let operation = Operation::new(name, request(Positions { positions }));
        let local = || segment::serve(&self.router, &operation);
        let answer = self.router.call(&operation, &key, local, || {});
        answer.await?.reply.ok_or_else(unexpected)
    }
}

/// Sorts positions in the order of their rows.
fn newest_first(mut positions: Vec<Position>) -> Vec<Position> {
    positions.sort_unstable_by_key(|it| std::cmp::Reverse((it.revision, it.sequence)));
    positions.dedup();
    positions
}

/// Removes and returns the `count` positions that a call has served.
fn take<'p>(positions: &mut &'p [Position], count: usize) -> Result<&'p [Position], Failure> {
    positions.split_off(..count).filter(|_| count > 0).ok_or_else(unexpected)
}
