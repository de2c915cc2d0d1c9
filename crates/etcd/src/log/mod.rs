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
            let positions = newest_first(missing_positions(&answer));
            let mut values = Vec::with_capacity(positions.len());
            read_values(&name, &*snapshot, &positions, |at, value| {
                values.extend(value.map(|value| (at.sequence, value)));
                true
            })?;
            move_into(&mut answer, values);
            Ok(answer)
        };
        self.router.pool.run(true, allowance, read).await
    }

    /// Inserts all values that have not been purged, from this store or from the leaders of their ranges.
    pub(crate) async fn fill_fetched(
        &self,
        name: &Name,
        answer: &mut Answer,
        allowance: &Allowance,
    ) -> Result<(), Failure> {
        let values = self.fetch(name, missing_positions(answer), allowance).await?;
        move_into(answer, values);
        Ok(())
    }

    /// Reads values that are not empty. Those that were purged are left out.
    pub(crate) async fn values(
        &self,
        name: &Name,
        positions: Vec<Position>,
        allowance: &Allowance,
    ) -> Result<Values, Failure> {
        self.fetch(name, positions, allowance).await.map(Values::from_iter)
    }

    /// As [`Self::values`], but returns a list. It has each value once.
    async fn fetch(
        &self,
        name: &Name,
        positions: Vec<Position>,
        allowance: &Allowance,
    ) -> Result<Vec<(u64, Bytes)>, Failure> {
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
            Ok::<_, Failure>((values, absent))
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

fn missing_positions(answer: &Answer) -> Vec<Position> {
    answer.missing.iter().filter_map(|it| it.position).collect()
}

/// Inserts missing values, each of which `values` has at most once, with the sequence number of its position.
///
/// A long list spends much of its time on the first use of new pages of memory. So this builds no map, and clones a
/// value only if it has to: the first clone allocates a reference count.
fn move_into(answer: &mut Answer, mut values: Vec<(u64, Bytes)>) {
    values.sort_unstable_by_key(|(sequence, _)| *sequence);
    // A transaction may return the same pair several times.
    let is_each_wanted_once = values.len() == answer.missing.len();
    fill(answer, |wanted| {
        let sequence = wanted.position?.sequence;
        let index = values.binary_search_by_key(&sequence, |(sequence, _)| *sequence).ok()?;
        let (_, value) = &mut values[index];
        Some(if is_each_wanted_once { std::mem::take(value) } else { value.clone() })
    });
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

#[cfg(test)]
mod tests {
    use cribwork_proto::etcd::cribwork::relay::ValueRef;
    use cribwork_proto::etcd::etcdserverpb::RangeResponse;
    use cribwork_proto::etcd::mvccpb::KeyValue;

    use super::*;

    /// Fills a reply whose pairs want the values with these sequence numbers. Returns their values, and how many remain
    /// missing.
    fn filled(wanted: &[u64], values: &[(u64, &'static str)]) -> (Vec<Bytes>, usize) {
        let reference = |(pair, &sequence)| ValueRef {
            pair,
            position: Some(Position { revision: 1, sequence }),
            bytes: 1,
        };
        let kvs = vec![KeyValue::default(); wanted.len()];
        let mut answer = Answer {
            reply: Some(Reply::Range(RangeResponse { kvs, ..RangeResponse::default() })),
            missing: (0..).zip(wanted).map(reference).collect(),
            ..Answer::default()
        };
        let values = values.iter().map(|&(sequence, value)| (sequence, value.into())).collect();
        move_into(&mut answer, values);
        let Some(Reply::Range(range)) = answer.reply else { unreachable!() };
        (range.kvs.into_iter().map(|pair| pair.value).collect(), answer.missing.len())
    }

    #[test]
    fn each_pair_gets_its_value_even_if_another_wants_it_too() {
        let values = [(9, "c"), (4, "a"), (7, "b")];
        assert_eq!(filled(&[7, 9, 4], &values).0, ["b", "c", "a"]);
        assert_eq!(filled(&[7, 9, 7, 4], &values).0, ["b", "c", "b", "a"]);
    }

    #[test]
    fn a_purged_value_remains_missing() {
        let (values, missing) = filled(&[7, 5, 7], &[(7, "b")]);
        assert_eq!(values, ["b", "", "b"]);
        assert_eq!(missing, 1);
    }
}
