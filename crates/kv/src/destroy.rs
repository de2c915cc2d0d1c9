//! `UnsafeDestroyRange`: everything that transactions have written to an interval of keys goes at once, in the
//! whole cluster.
//!
//! Clients send it to every store, and each of them sees to all ranges: one whose leader moves from a store
//! that has not been asked yet to one that has answered already would be left out.
//!
//! It goes on when its client has given up. Whoever asks again has every range looked at again, for somebody may have
//! written since; but where nothing is left that is quick.

use std::sync::Arc;

use cribwork_proto::kvrpcpb::{UnsafeDestroyRangeRequest, UnsafeDestroyRangeResponse};
use cribwork_types::KeyRange;

use crate::call::Command;
use crate::checks;
use crate::core::Core;
use crate::failure::Failure;
use cribwork_rpc::dialect::Dialect;

impl Command for UnsafeDestroyRangeRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        self,
        core: &Arc<Core>,
        _: Dialect,
    ) -> Result<UnsafeDestroyRangeResponse, Failure> {
        checks::key(&self.start_key)?;
        checks::key(&self.end_key)?;
        let keys = KeyRange { start: self.start_key, end: self.end_key };
        if !keys.is_empty() {
            core.ranges.destroy(keys).await?;
        }
        Ok(UnsafeDestroyRangeResponse::default())
    }
}
