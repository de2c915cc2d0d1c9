//! [`ReplyMemory`]: one reply's part of the node's budget for responses.
//!
//! A reply takes memory as it grows. If the budget has no room, its evaluation fails without effect. The node that
//! received the request then frees the reply, queues for memory, and asks again. So a waiting call holds no memory.

use std::sync::Arc;

use cribwork_namespace::limits::PAIR_OVERHEAD_BYTES;
use cribwork_namespace::{Answer, Failure, FailureKind, Reply, ReplyBudget};
use cribwork_proto::etcd::etcdserverpb::TxnResponse;
use cribwork_proto::etcd::etcdserverpb::response_op::Response as OpResponse;
use cribwork_proto::etcd::mvccpb::KeyValue;
use cribwork_rpc::admission::{Admission, Held, Permit, Requester, Sending};
use cribwork_types::mutant;
use parking_lot::Mutex;
use prost::Message;
use tonic::Response;

use crate::errors::refused;

/// A reply exists as pairs and as their encoding at the same time.
pub(crate) const COPIES: usize = 2;
/// The values that an answer gets on the thread that serves it have at most this size together. The node that received
/// the request fetches the others.
pub(crate) const INLINE_BYTES_MAX: usize = 256 << 10;
/// A reply up to this size is counted only by the port that sends it.
const UNCOUNTED_BYTES: usize = 16 << 10;
/// A reply up to this size need not queue behind larger ones.
const SMALL_BYTES: usize = 512 << 10;
/// While memory is plentiful, a node accepts this fraction of the largest response from a leader without a reservation.
const UNRESERVED_DIVISOR: usize = 8;
/// Also travels between nodes. A new kind of failure would look like an unknown outcome to older ones.
const NO_ROOM: &str = "limits.answer-memory-max has no room for the response";

fn no_room() -> Failure {
    Failure::new(FailureKind::TooManyRequests, NO_ROOM)
}

/// True if the request has had no effect, and may succeed after [`ReplyMemory::reserve`].
pub(crate) fn is_no_room(failure: &Failure) -> bool {
    failure.kind == FailureKind::TooManyRequests && failure.detail == NO_ROOM
}

/// The memory that an answer takes, without its missing values.
pub(crate) fn answer_bytes(answer: &Answer) -> usize {
    match &answer.reply {
        Some(Reply::Range(range)) => pair_bytes(&range.kvs),
        Some(Reply::Delete(delete)) => pair_bytes(&delete.prev_kvs),
        Some(Reply::Txn(txn)) => txn_bytes(txn),
        _ => answer.encoded_len(),
    }
}

fn pair_bytes(pairs: &[KeyValue]) -> usize {
    pairs.iter().map(|it| PAIR_OVERHEAD_BYTES + it.key.len() + it.value.len()).sum()
}

fn txn_bytes(txn: &TxnResponse) -> usize {
    let bytes = |response: &OpResponse| match response {
        OpResponse::ResponseRange(range) => pair_bytes(&range.kvs),
        OpResponse::ResponsePut(put) => pair_bytes(put.prev_kv.as_slice()),
        OpResponse::ResponseDeleteRange(delete) => pair_bytes(&delete.prev_kvs),
        OpResponse::ResponseTxn(inner) => txn_bytes(inner),
    };
    txn.responses.iter().filter_map(|it| it.response.as_ref()).map(bytes).sum()
}

#[derive(Default)]
struct Charge {
    held: Option<Held>,
    /// The charge that was last refused.
    refused: usize,
    sending: Option<Sending>,
}

impl Charge {
    fn bytes(&self) -> usize {
        self.held.as_ref().map_or(0, Held::bytes)
    }
}

/// The call and the jobs that work for it share one. The last of them releases the memory.
pub(crate) struct ReplyMemory {
    admission: Arc<Admission>,
    /// Set for a relayed call: the size of the largest reply that the other node has room for.
    relayed_bytes_max: Option<usize>,
    charge: Mutex<Charge>,
}

impl ReplyMemory {
    /// For a client of this node.
    pub(crate) fn new(admission: &Arc<Admission>) -> Arc<Self> {
        Self::with(admission, None)
    }

    /// For a call that another node has relayed, with that node's [`Self::room`].
    pub(crate) fn relayed(admission: &Arc<Admission>, room: Option<u64>) -> Arc<Self> {
        Self::with(admission, Some(room.map_or(usize::MAX, |it| it as usize)))
    }

    fn with(admission: &Arc<Admission>, relayed_bytes_max: Option<usize>) -> Arc<Self> {
        Arc::new(Self { admission: admission.clone(), relayed_bytes_max, charge: Mutex::default() })
    }

    fn largest(&self) -> usize {
        self.admission.responses().response_bytes_max()
    }

    /// True if it holds as much as the largest response. It then grows without asking the budget.
    pub(crate) fn is_reserved(&self) -> bool {
        self.charge.lock().bytes() >= self.largest()
    }

    /// The size of the largest reply that a leader should send; `None` for any.
    pub(crate) fn room(&self) -> Option<u64> {
        let ample = SMALL_BYTES.max(self.largest() / UNRESERVED_DIVISOR);
        let is_ample = self.admission.responses().admits(COPIES * ample, COPIES * ample);
        let room = if is_ample { ample } else { SMALL_BYTES };
        (!self.is_reserved()).then_some(room as u64)
    }

    /// Takes the memory for a reply of this size, unless that needs a wait.
    pub(crate) fn grow_to(&self, bytes: usize) -> Result<(), Failure> {
        if bytes <= UNCOUNTED_BYTES {
            return Ok(());
        }
        let mut charge = self.charge.lock();
        let (has, wanted) = (charge.bytes(), COPIES * bytes);
        let asked = wanted.min(self.largest());
        // A relayed call cannot queue, so it does not give way to the replies that do.
        let size =
            if self.relayed_bytes_max.is_some() { asked.min(COPIES * SMALL_BYTES) } else { asked };
        if asked > has && !self.admission.responses().admits(size, asked - has) {
            charge.refused = wanted;
            return Err(no_room());
        }
        if wanted > has {
            self.resize(&mut charge, wanted);
        }
        Ok(())
    }

    /// Holds exactly the memory for a reply of this size, whatever the budget has left.
    pub(crate) fn settle(&self, bytes: usize) {
        let mut charge = self.charge.lock();
        match bytes > UNCOUNTED_BYTES {
            true => self.resize(&mut charge, COPIES * bytes),
            false => charge.held = None,
        }
    }

    fn resize(&self, charge: &mut Charge, bytes: usize) {
        charge.held.get_or_insert_with(|| self.admission.responses().hold(0)).resize(bytes);
    }

    /// Holds the memory for `answer` with its missing values. That of a write always fits, because the write has run.
    pub(crate) fn fit(&self, answer: &Answer, is_write: bool) -> Result<(), Failure> {
        let missing: usize = answer.missing.iter().map(|it| it.bytes as usize).sum();
        let bytes = answer_bytes(answer) + missing;
        if !is_write || mutant!("etcd-write-refused-late") {
            self.grow_to(bytes)?;
        }
        self.settle(bytes);
        Ok(())
    }

    /// How much of the budget the last refused growth needed.
    pub(crate) fn refused_bytes(&self) -> usize {
        self.charge.lock().refused
    }

    /// Releases what it holds, and queues for `bytes` of the budget, or for the largest response if that is less.
    pub(crate) async fn reserve(&self, requester: &Requester, bytes: usize) -> Result<(), Failure> {
        self.settle(0);
        let bytes = bytes.min(self.largest());
        let mut held = self.admission.reserve_response(requester, bytes).await.map_err(refused)?;
        held.resize(bytes);
        self.charge.lock().held = Some(held);
        Ok(())
    }

    /// Ends a call that has succeeded. A large reply keeps its permit until it is sent.
    pub(crate) fn finish(&self, permit: Permit) {
        let mut charge = self.charge.lock();
        match charge.held {
            Some(_) => charge.sending = Some(permit.into()),
            None => permit.finish(),
        }
    }

    /// A response that hands the memory and the permit over to the port.
    pub(crate) fn respond<T>(&self, message: T) -> Response<T> {
        let (mut response, mut charge) = (Response::new(message), self.charge.lock());
        if let Some(held) = charge.held.take() {
            response.extensions_mut().insert(Arc::new(held));
        }
        if let Some(sending) = charge.sending.take() {
            response.extensions_mut().insert(Arc::new(sending));
        }
        response
    }
}

impl ReplyBudget for ReplyMemory {
    fn grow(&self, bytes: usize, missing: usize) -> Result<(), Failure> {
        match self.relayed_bytes_max {
            None => self.grow_to(bytes + missing),
            Some(max) if bytes + missing > max => Err(no_room()),
            Some(_) => self.grow_to(bytes + missing.min(INLINE_BYTES_MAX)),
        }
    }
}
