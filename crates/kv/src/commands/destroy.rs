//! `UnsafeDestroyRange`: deletes all transactional data in an interval of keys, in the whole cluster.
//!
//! Clients send it to every store, and each store covers all ranges, not only those that it leads. Otherwise a range
//! would be missed if its leadership moved from a store that has not received the request yet to one that has already
//! responded.
//!
//! The command continues after its client has given up. A retry checks every range again, because there may be new
//! writes, but that is fast for ranges that are already empty.

use std::sync::Arc;

use cribwork_proto::keyspace::scope_of;
use cribwork_proto::kvrpcpb::{UnsafeDestroyRangeRequest, UnsafeDestroyRangeResponse};
use cribwork_types::KeyRange;

use crate::request::checks;
use crate::request::failure::Failure;
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;

impl Command for UnsafeDestroyRangeRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        _: &Origin,
    ) -> Result<UnsafeDestroyRangeResponse, Failure> {
        self.context.iter().try_for_each(|it| checks::context(it, scheduler.cluster))?;
        checks::key(&self.start_key)?;
        checks::key(&self.end_key)?;
        let keys = KeyRange { start: self.start_key, end: self.end_key };
        if !keys.is_empty() {
            scheduler.ranges.destroy_in(scope_of(self.context.as_ref()), keys).await?;
        }
        Ok(UnsafeDestroyRangeResponse::default())
    }
}
