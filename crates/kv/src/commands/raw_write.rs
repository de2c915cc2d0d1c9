//! Writes of the raw API.
//!
//! Puts and deletes are blind writes: they take no latch and no snapshot, and the last one in log order wins. Those
//! marked `for_cas` take latches, which serializes them with each other and with compare-and-swaps of the same keys. As
//! in TiKV, mixing marked and unmarked writes of a key forfeits that guarantee.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_mvcc::raw::{CasParams, RawValue, raw_cas};
use cribwork_proto::kvrpcpb::{
    RawBatchDeleteRequest, RawBatchDeleteResponse, RawBatchPutRequest, RawBatchPutResponse,
    RawCasRequest, RawCasResponse, RawDeleteRangeRequest, RawDeleteRangeResponse, RawDeleteRequest,
    RawDeleteResponse, RawPutRequest, RawPutResponse,
};
use cribwork_types::{Cf, KeyRange, WriteBatch};

use crate::concurrency::latches::slot;
use crate::request::call::Call;
use crate::request::checks;
use crate::request::context::{raw_key, raw_span};
use crate::request::failure::Failure;
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;
use crate::scheduler::covering::{Covering, Divisible};
use crate::scheduler::latching::Locking;

fn locking<'k>(for_cas: bool, cf: Cf, keys: impl Iterator<Item = &'k Bytes>) -> Locking {
    match for_cas {
        true => Locking::RawKeys(keys.map(|key| slot(cf, key)).collect()),
        false => Locking::Nothing,
    }
}

fn put(batch: &mut WriteBatch, cf: Cf, key: Bytes, value: Bytes, expires_at_ms: Option<u64>) {
    batch.put(cf, key, RawValue { expires_at_ms, value }.encode());
}

impl Command for RawPutRequest {
    const COVERING: Option<Covering<Self>> = Self::DIVIDED;

    fn must_finish(&self) -> bool {
        self.for_cas
    }

    async fn run(self, scheduler: &Arc<Scheduler>, _: &Origin) -> Result<RawPutResponse, Failure> {
        checks::key(&self.key)?;
        checks::value(&self.value)?;
        let cf = checks::cf(&self.cf)?;
        let locking = locking(self.for_cas, cf, std::iter::once(&self.key));
        let Self { context, key, value, ttl, .. } = self;
        let write = scheduler.write_blind(context.as_ref(), locking, |range| {
            raw_key(range, &key)?;
            scheduler.check_room(range, context.as_ref())?;
            let mut batch = WriteBatch::new();
            put(&mut batch, cf, key, value, scheduler.expiry_ms(ttl));
            Ok(batch)
        });
        write.await?;
        Ok(RawPutResponse::default())
    }
}

impl Command for RawBatchPutRequest {
    const COVERING: Option<Covering<Self>> = Self::DIVIDED;

    fn must_finish(&self) -> bool {
        self.for_cas
    }

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        _: &Origin,
    ) -> Result<RawBatchPutResponse, Failure> {
        let ttl = checks::batch_put(&self)?;
        let cf = checks::cf(&self.cf)?;
        let locking = locking(self.for_cas, cf, self.pairs.iter().map(|pair| &pair.key));
        let Self { context, pairs, .. } = self;
        let write = scheduler.write_blind(context.as_ref(), locking, |range| {
            scheduler.check_room(range, context.as_ref())?;
            let mut batch = WriteBatch::new();
            for (index, pair) in pairs.into_iter().enumerate() {
                raw_key(range, &pair.key)?;
                put(&mut batch, cf, pair.key, pair.value, scheduler.expiry_ms(ttl(index)));
            }
            Ok(batch)
        });
        write.await?;
        Ok(RawBatchPutResponse::default())
    }
}

async fn delete(
    scheduler: &Arc<Scheduler>,
    request: &impl Call,
    for_cas: bool,
    cf: &str,
    keys: &[Bytes],
) -> Result<(), Failure> {
    checks::keys(keys)?;
    let cf = checks::cf(cf)?;
    let locking = locking(for_cas, cf, keys.iter());
    let write = scheduler.write_blind(request.context(), locking, |range| {
        let mut batch = WriteBatch::new();
        for key in keys {
            raw_key(range, key)?;
            batch.delete(cf, key.clone());
        }
        Ok(batch)
    });
    write.await
}

impl Command for RawDeleteRequest {
    const COVERING: Option<Covering<Self>> = Self::DIVIDED;

    fn must_finish(&self) -> bool {
        self.for_cas
    }

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        _: &Origin,
    ) -> Result<RawDeleteResponse, Failure> {
        let key = std::slice::from_ref(&self.key);
        delete(scheduler, &self, self.for_cas, &self.cf, key).await?;
        Ok(RawDeleteResponse::default())
    }
}

impl Command for RawBatchDeleteRequest {
    const COVERING: Option<Covering<Self>> = Self::DIVIDED;

    fn must_finish(&self) -> bool {
        self.for_cas
    }

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        _: &Origin,
    ) -> Result<RawBatchDeleteResponse, Failure> {
        delete(scheduler, &self, self.for_cas, &self.cf, &self.keys).await?;
        Ok(RawBatchDeleteResponse::default())
    }
}

impl Command for RawDeleteRangeRequest {
    const COVERING: Option<Covering<Self>> = Self::DIVIDED;

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        _: &Origin,
    ) -> Result<RawDeleteRangeResponse, Failure> {
        checks::key(&self.start_key)?;
        checks::key(&self.end_key)?;
        let cf = checks::cf(&self.cf)?;
        let keys = KeyRange { start: self.start_key, end: self.end_key };
        let write = scheduler.write_blind(self.context.as_ref(), Locking::Nothing, |range| {
            let mut batch = WriteBatch::new();
            let span = raw_span(self.context.as_ref(), range, &keys)?;
            if !span.is_empty() {
                batch.delete_range(cf, span);
            }
            Ok(batch)
        });
        write.await?;
        Ok(RawDeleteRangeResponse::default())
    }
}

impl Command for RawCasRequest {
    const COVERING: Option<Covering<Self>> = Self::DIVIDED;

    fn must_finish(&self) -> bool {
        true
    }

    async fn run(self, scheduler: &Arc<Scheduler>, _: &Origin) -> Result<RawCasResponse, Failure> {
        checks::key(&self.key)?;
        checks::value(&self.value)?;
        let cf = checks::cf(&self.cf)?;
        let locking = locking(true, cf, std::iter::once(&self.key));
        let Self { context, key, value, previous_not_exist, previous_value, ttl, delete, .. } =
            self;
        let write = scheduler.write(context.as_ref(), locking, |snapshot| {
            raw_key(snapshot.range, &key)?;
            if !delete {
                scheduler.check_room(snapshot.range, context.as_ref())?;
            }
            let now_ms = scheduler.clock.now_ms();
            let params = CasParams {
                cf,
                key: key.clone(),
                expected: (!previous_not_exist).then(|| previous_value.clone()),
                value: (!delete).then(|| value.clone()),
                expires_at_ms: scheduler.expiry_ms(ttl),
                now_ms,
            };
            let outcome = raw_cas(&snapshot.view, &params)?;
            let response = RawCasResponse {
                succeed: outcome.succeeded,
                previous_not_exist: outcome.previous.is_none(),
                previous_value: outcome.previous.unwrap_or_default(),
                ..Default::default()
            };
            Ok((outcome.batch, response))
        });
        write.await
    }
}
