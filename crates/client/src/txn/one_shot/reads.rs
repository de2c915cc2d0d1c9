//! [`Reads`]: what a transaction adds to its parts if it has read a snapshot (docs/decisions/0113).
//!
//! Its caller may repeat it at another node, and so under another start timestamp. The commit record of the primary
//! keeps the caller's receipt, which such a repeat finds.

use bytes::Bytes;
use cribwork_proto::cribwork::steps::{Part, Step, condition};
use cribwork_proto::cribwork::txn::ReadSpan;
use cribwork_proto::one_shot::prewrite;
use cribwork_types::Timestamp;
use cribwork_types::keyspace::PREFIX_BYTES;
use cribwork_types::limits::{ONE_SHOT_BYTES_MAX, ONE_SHOT_KEYS_MAX, ONE_SHOT_OPERATIONS_MAX};

use super::outcome::{lock_of, malformed};
use crate::ClientError;
use crate::routing::call::Call;
use crate::routing::core::Core;
use crate::routing::send::txn_route_key;
use crate::txn::resolve::Waiter;

pub(crate) struct Reads {
    pub(crate) read_ts: Timestamp,
    pub(crate) receipt: Bytes,
    /// In key order, and without the keys of the steps.
    pub(crate) spans: Vec<ReadSpan>,
    /// The steps do not fit in one part.
    pub(crate) is_large: bool,
}

/// True if one part can hold `steps`, also in a keyspace.
pub(crate) fn fits(steps: &[Step]) -> bool {
    let operations = steps.iter().map(|step| step.conditions.len() + step.changes.len());
    let values =
        steps.iter().flat_map(|step| step.changes.iter().map(|it| it.written_bytes(&step.key)));
    let conditions = steps.iter().flat_map(|step| &step.conditions);
    let values = values.chain(conditions.map(|it| match &it.kind {
        Some(condition::Kind::Equals(value)) => value.len(),
        _ => 0,
    }));
    let keys = steps.iter().map(|step| PREFIX_BYTES + step.key.len());
    steps.len() <= ONE_SHOT_KEYS_MAX
        && operations.sum::<usize>() <= ONE_SHOT_OPERATIONS_MAX
        && keys.chain(values).sum::<usize>() <= ONE_SHOT_BYTES_MAX
}

impl Reads {
    /// True if it needs two phases, unless one leader can commit it in one round.
    pub(super) fn rules_out_async_commit(&self) -> bool {
        self.is_large || !self.spans.is_empty()
    }

    /// A part without steps.
    pub(super) fn part(&self, has_primary: bool) -> Part {
        Part {
            read_ts: self.read_ts.get(),
            receipt: if has_primary { self.receipt.clone() } else { Bytes::new() },
            ..Default::default()
        }
    }

    /// The commit timestamp of a call with this receipt, if there is one. It waits for a call that has locked `primary`,
    /// unless that is the failed attempt `start_ts`.
    pub(super) async fn find_receipt(
        &self,
        core: &Core,
        call: &mut Call,
        start_ts: Timestamp,
        primary: &Bytes,
    ) -> Result<Option<Timestamp>, ClientError> {
        let steps = vec![Step { key: primary.clone(), ..Default::default() }];
        let mut request = prewrite(Part { steps, only_receipt: true, ..self.part(true) });
        request.start_version = start_ts.get();
        request.try_one_pc = true;
        loop {
            let response = core.send_key(call, &txn_route_key(primary), &request).await?;
            if response.errors.is_empty() {
                let outcome = response.one_shot.ok_or_else(|| malformed("it has no outcome"))?;
                return Ok(outcome.failure.and_then(|it| it.found).map(|it| Timestamp(it.version)));
            }
            let locks = response.errors.into_iter().map(lock_of).collect::<Result<_, _>>()?;
            let waiter = Waiter::Writer { start_ts, gives_way_at: None, until: None };
            core.wait_for_locks(call, locks, waiter).await?;
        }
    }
}
