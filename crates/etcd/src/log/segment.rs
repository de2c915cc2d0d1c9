//! The calls about log rows, at the leader of the range that holds the first of them.

use std::sync::Arc;

use cribwork_multiraft::{ReadHandle, Replica};
use cribwork_namespace::limits::page_bytes;
use cribwork_namespace::{Answer, Failure, Position, Reply, Request, keys, read_log, read_values};
use cribwork_proto::etcd::cribwork::relay::Values;
use cribwork_types::namespace::Name;
use cribwork_types::{Cf, WriteBatch};

use super::INLINE_VALUES_MAX;
use crate::admission::ReadJob;
use crate::errors::{invalid, no_leader, of_raft};
use crate::parts::EtcdParts;
use crate::route::{Operation, Router};

/// True for the requests that [`serve`] answers.
pub(crate) fn is_about_log(request: &Request) -> bool {
    matches!(request, Request::Fetch(_) | Request::Erase(_) | Request::ReadLog(_))
}

pub(crate) async fn serve(router: &Router, operation: &Operation) -> Result<Answer, Failure> {
    let (parts, name, allowance) = (&*router.parts, operation.name.clone(), &operation.allowance);
    let reply = match operation.request.clone() {
        Request::Fetch(wanted) => {
            let (_, view) = open(parts, &name, wanted.positions.first()).await?;
            let is_long = wanted.positions.len() > INLINE_VALUES_MAX;
            let fetch = move |_: &ReadJob| fetch(&name, &view, &wanted.positions);
            Reply::Values(router.pool.run(is_long, allowance, fetch).await?)
        }
        Request::ReadLog(request) => {
            let (_, view) = open(parts, &name, request.from.as_ref()).await?;
            let read = move |_: &ReadJob| {
                read_log(&name, &*view.snapshot, &view.descriptor.span, &request)
            };
            Reply::Log(router.pool.run(true, allowance, read).await?)
        }
        Request::Erase(garbage) => {
            let (replica, view) = open(parts, &name, garbage.positions.first()).await?;
            let rows = garbage.positions.iter().map(|position| keys::log(&name, *position));
            let mut batch = WriteBatch::new();
            rows.take_while(|row| view.descriptor.span.contains(row))
                .for_each(|row| batch.delete(Cf::Meta, row));
            let count = batch.mutations.len() as u64;
            replica.propose(&view.token, batch).await.map_err(of_raft)?;
            Reply::Erased(count)
        }
        _ => return Err(invalid("the call is not about the log")),
    };
    Ok(Answer { reply: Some(reply), ..Answer::default() })
}

/// A linearizable view of the range that holds `position`.
async fn open(
    parts: &EtcdParts,
    name: &Name,
    position: Option<&Position>,
) -> Result<(Arc<Replica>, ReadHandle), Failure> {
    let row = keys::log(name, *position.ok_or_else(|| invalid("the call has no position"))?);
    let moved = || no_leader("the segment is not on this store");
    let replica = parts.multi.replica_for_key(&row).ok_or_else(moved)?;
    let view = replica.read().await.map_err(of_raft)?;
    if view.descriptor.span.contains(&row) { Ok((replica, view)) } else { Err(moved()) }
}

fn fetch(name: &Name, view: &ReadHandle, positions: &[Position]) -> Result<Values, Failure> {
    let (mut found, mut bytes) = (Values::default(), 0);
    let count =
        positions.partition_point(|it| view.descriptor.span.contains(&keys::log(name, *it)));
    read_values(name, &*view.snapshot, &positions[..count], |_, value| {
        let value = value.unwrap_or_default();
        bytes += value.len();
        found.values.push(value);
        bytes < page_bytes()
    })?;
    Ok(found)
}
