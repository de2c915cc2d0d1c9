//! Stores that do not accept this client, or the reverse, for example because of a certificate or because
//! another cluster runs at their address.

use std::sync::Arc;

use cribwork_types::{RangeDescriptor, StoreId};

use crate::routing::call::{Call, RetryDelay, RetryReason};
use crate::routing::core::Core;
use crate::routing::send::Attempt;
use crate::routing::stores::Slot;
use crate::{ChannelError, ClientError};

impl Core {
    /// One such store is like one that is down, because another replica may serve. If all voters of the range are like
    /// that, the client looks the range up again. If they refuse once more, waiting does not help.
    pub(super) fn on_refused_connection<T>(
        &self,
        call: &Call,
        range: &RangeDescriptor,
        store: StoreId,
        slot: &Arc<Slot>,
        error: ChannelError,
    ) -> Result<Attempt<T>, ClientError> {
        self.store_failed(store, slot, range.id);
        // After a lost attempt, a refusal would claim that the call had no effect.
        if !call.may_have_applied() && range.voters().all(|it| call.refused_by.contains(&it.store))
        {
            return Err(ClientError::from_channel(call.what, error));
        }
        let reason = RetryReason::new(RetryDelay::Grow, error.to_string());
        Ok(Err(RetryReason { refused_by: Some(store), ..reason }))
    }
}
