//! Adds a keyspace's prefix to the keys of requests, and removes it from those of responses.

use async_trait::async_trait;
use cribwork_proto::cribwork::txn::Trace;
use cribwork_proto::errorpb;
use cribwork_proto::keyspace::{Field, Keyed, error_keys, lock_keys};
use cribwork_proto::kvrpcpb::{ApiVersion, KeyError, KvPair, LockInfo};
use cribwork_types::KeyRange;
use cribwork_types::keyspace::Prefix;

use super::InKeyspace;
use super::bounds::{inner_row, keep_inner, outer_span, strip};
use crate::channel::{
    ChannelError, Command, CommandResponse, StoreChannel, UnaryRequest, UnaryResponse,
};

fn add_prefix(request: &mut impl Keyed, prefix: Prefix) {
    let context = request.context_or_default();
    (context.api_version, context.keyspace_id) = (ApiVersion::V2.into(), prefix.id.0);
    request.visit_keys(&mut |field| match field {
        Field::Key(key) => *key = prefix.add_to(key),
        Field::Span(start, end) => {
            let outer = prefix.add_to_span(&KeyRange::new(start.clone(), end.clone()));
            (*start, *end) = (outer.start, outer.end);
        }
        Field::Rows(start, end) => {
            let outer = outer_span(prefix, &KeyRange::new(start.clone(), end.clone()));
            (*start, *end) = (outer.start, outer.end);
        }
    });
}

/// A part of a response that names keys.
trait Prefixed {
    fn remove_prefix(&mut self, prefix: Prefix);
}

impl Prefixed for errorpb::Error {
    fn remove_prefix(&mut self, prefix: Prefix) {
        self.epoch_not_match.iter_mut().for_each(|it| keep_inner(prefix, &mut it.current_regions));
    }
}

impl Prefixed for KeyError {
    fn remove_prefix(&mut self, prefix: Prefix) {
        error_keys(self).into_iter().for_each(|key| strip(prefix, key));
    }
}

impl Prefixed for LockInfo {
    fn remove_prefix(&mut self, prefix: Prefix) {
        lock_keys(self).for_each(|key| strip(prefix, key));
    }
}

impl Prefixed for KvPair {
    fn remove_prefix(&mut self, prefix: Prefix) {
        strip(prefix, &mut self.key);
        self.error.iter_mut().for_each(|error| error.remove_prefix(prefix));
    }
}

impl Prefixed for Trace {
    fn remove_prefix(&mut self, prefix: Prefix) {
        strip(prefix, &mut self.key);
    }
}

/// Defines the conversions of the listed requests, and of the listed fields of their responses. The first returns false
/// for any other request.
macro_rules! conversions {
    ($add:ident($requests:ident), $remove:ident($responses:ident): $($name:ident($($field:ident)*))*) => {
        #[allow(unreachable_patterns, reason = "one of the lists is complete")]
        fn $add(request: &mut $requests, prefix: Prefix) -> bool {
            match request {
                $($requests::$name(request) => add_prefix(request, prefix),)*
                _ => return false,
            }
            true
        }

        #[allow(unreachable_patterns, reason = "one of the lists is complete")]
        fn $remove(response: &mut $responses, prefix: Prefix) {
            match response {
                $($responses::$name(response) => {
                    response.region_error.iter_mut().for_each(|it| it.remove_prefix(prefix));
                    $(response.$field.iter_mut().for_each(|it| it.remove_prefix(prefix));)*
                })*
                _ => {}
            }
        }
    };
}

conversions! {
    add_to_command(Command), remove_from_command(CommandResponse):
    Get(error) BatchGet(error pairs) Scan(error pairs) ScanLock(error locks) DeleteRange()
    Prewrite(errors) PessimisticLock(errors) PessimisticRollback(errors)
    Commit(error) BatchRollback(error) Cleanup(error) ResolveLock(error) TxnHeartBeat(error)
    CheckTxnStatus(error lock_info) CheckSecondaryLocks(error locks)
    RawGet() RawBatchGet(pairs) RawScan(kvs) RawBatchScan(kvs)
    RawPut() RawBatchPut() RawDelete() RawBatchDelete() RawDeleteRange()
}

conversions! {
    add_to_unary(UnaryRequest), remove_from_unary(UnaryResponse):
    RawCompareAndSwap() RawGetKeyTtl() RawChecksum() UnsafeDestroyRange()
    SplitRegion(errors) Refresh(errors) Traces(locks records)
}

#[async_trait]
impl StoreChannel for InKeyspace<dyn StoreChannel> {
    fn received_bytes(&self) -> u64 {
        self.inner.received_bytes()
    }

    async fn call(&self, mut command: Command) -> Result<CommandResponse, ChannelError> {
        if !add_to_command(&mut command, self.prefix) && !matches!(command, Command::Empty(_)) {
            return Err(ChannelError::refused("this command does not work in a keyspace"));
        }
        let mut response = self.inner.call(command).await?;
        remove_from_command(&mut response, self.prefix);
        Ok(response)
    }

    async fn unary(&self, mut request: UnaryRequest) -> Result<UnaryResponse, ChannelError> {
        add_to_unary(&mut request, self.prefix);
        let mut response = self.inner.unary(request).await?;
        remove_from_unary(&mut response, self.prefix);
        match &mut response {
            UnaryResponse::SplitRegion(split) => keep_inner(self.prefix, &mut split.regions),
            UnaryResponse::Traces(traces) => traces.next = inner_row(self.prefix, &traces.next),
            _ => {}
        }
        Ok(response)
    }
}
