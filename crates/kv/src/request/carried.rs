//! Commands that a batch get without keys carries. The batch stream has only TiKV's commands, and a store that does not
//! know these answers with an empty read.

use bytes::Bytes;
use cribwork_auth::{Need, Rights};
use cribwork_proto::keyspace::{Field, Keyed};
use cribwork_proto::kvrpcpb::{
    BatchGetRequest, BatchGetResponse, Context, KeyRange, PrewriteRequest,
};
use cribwork_types::Timestamp;
use cribwork_types::keyspace::Mode;

use crate::request::call::Call;
use crate::request::kind::Kind;
use crate::request::needs::Needs;
use crate::request::subject::Subject;

macro_rules! carried {
    ($($(#[doc = $what:literal])+ $request:ident as $kind:ident;)*) => {$(
        $(#[doc = $what])+
        pub(crate) struct $request(pub(crate) BatchGetRequest);

        impl Call for $request {
            type Response = BatchGetResponse;
            const KIND: Kind = Kind::$kind;

            fn context(&self) -> Option<&Context> {
                self.0.context.as_ref()
            }

            fn weight(&self) -> usize {
                self.0.weight()
            }
        }

        impl Keyed for $request {
            const MODE: Option<Mode> = BatchGetRequest::MODE;

            fn visit_keys(&mut self, visit: &mut impl FnMut(Field<'_>)) {
                self.0.visit_keys(visit);
            }

            fn context_or_default(&mut self) -> &mut Context {
                self.0.context_or_default()
            }
        }

        impl Subject for $request {
            fn first_key(&self) -> Option<&Bytes> {
                let checked = self.0.check.as_ref().and_then(|check| check.keys.first());
                checked.or_else(|| carried_spans(&self.0).next().map(|span| &span.start_key))
            }

            fn txn_ts(&self) -> Option<Timestamp> {
                self.0.check.as_ref().map(|check| Timestamp(check.start_ts))
            }
        }

        impl Needs for $request {
            fn needs(&self, rights: &Rights, now_ms: u64) -> Result<(), Need> {
                self.0.needs(rights, now_ms)
            }
        }
    )*};
}

carried! {
    /// A batch get whose field `check` is set.
    CheckRequest as Refresh;
    /// A batch get whose field `reservation` is set.
    ReserveRequest as Reserve;
    /// A batch get whose `check` has a waiter.
    WaitRequest as Wait;
}

pub(crate) fn has_waiter(request: &BatchGetRequest) -> bool {
    request.check.as_ref().is_some_and(|check| check.waiter.is_some())
}

/// The single keys that the check of `request` names.
pub(crate) fn checked_keys(request: &BatchGetRequest) -> &[Bytes] {
    request.check.as_ref().map_or(&[], |check| &check.keys)
}

/// The spans that the check and the reservation of `request` name.
pub(crate) fn carried_spans(request: &BatchGetRequest) -> impl Iterator<Item = &KeyRange> {
    let checked = request.check.iter().flat_map(|check| &check.spans);
    checked.chain(request.reservation.iter().flat_map(|it| &it.spans))
}

/// The spans that a prewrite wants checked before it commits.
pub(crate) fn read_spans(request: &PrewriteRequest) -> &[KeyRange] {
    request.reads.as_ref().map_or(&[], |reads| &reads.spans)
}
