//! Leader discovery between stores: asks a peer about many ranges at once, and answers such queries.
//!
//! [`crate::replica::leader_discovery`] describes the protocol.

use cribwork_transport::Message;
use cribwork_types::StoreId;

use crate::format::kind;
use crate::format::leader_hint::{
    LeaderHint, LeaderQuery, RANGES_MAX, decode_hints, decode_query, encode_hints, encode_query,
};
use crate::store::Node;

impl Node {
    /// Queries `store` for the ranges that have a member there and no known live leader.
    pub(crate) fn query_leaders(&self, store: StoreId) {
        let lost: Vec<LeaderQuery> = self
            .registry
            .replicas()
            .iter()
            .filter(|it| !it.has_live_leader() && it.descriptor().replica_on(store).is_some())
            .map(|it| it.leader_query())
            .collect();
        for lost in lost.chunks(RANGES_MAX) {
            self.context.send_discovery(store, kind::LEADER_QUERY, encode_query(lost));
        }
    }

    /// Answers a query with hints for the ranges that this store leads. If `all` is set, also denies leading the
    /// others.
    pub(crate) fn answer_leader_query(&self, from: StoreId, question: Message, all: bool) {
        let Ok(lost) = decode_query(question.payload) else {
            self.context.metrics.malformed_messages.inc();
            return;
        };
        let (mut hints, mut behind) = (Vec::new(), Vec::new());
        for lost in lost {
            let Some(replica) = self.registry.replica(lost.range) else {
                if all {
                    // A replica that does not exist leads in no term, so its followers should stop waiting.
                    hints.push(LeaderHint { range: lost.range, leader: None, term: u64::MAX });
                }
                continue;
            };
            let Some(hint) = replica.hint_for(from, lost) else { continue };
            let leads = hint.leader.is_some();
            if leads && lost.applied > 0 && lost.applied >= replica.applied_index() {
                // The peer has the data, and now knows that it does not lead.
                replica.lifecycle().note_informed(from);
            }
            if leads && all {
                replica.check_quorum(hint.term);
            }
            if leads || all {
                hints.push(hint);
            }
            if leads && lost.applied < replica.applied_index() {
                behind.push(replica);
            }
        }
        if !behind.is_empty() {
            // Wake them one at a time: they may be all replicas of this node.
            self.context.runtime.spawn(Box::pin(async move {
                for replica in behind {
                    // The heartbeat may be lost, but openraft repeats a probe until the peer responds.
                    replica.lifecycle().forget_replicated();
                    if let Ok(active) = replica.instance().await {
                        active.raft.heartbeat().await;
                    }
                }
            }));
        }
        if !hints.is_empty() {
            self.context.send_discovery(from, kind::LEADER_HINTS, encode_hints(&hints));
        }
    }

    /// Handles a peer's leader hints.
    pub(crate) fn receive_hints(&self, from: StoreId, answer: Message) {
        let Ok(hints) = decode_hints(answer.payload) else {
            self.context.metrics.malformed_messages.inc();
            return;
        };
        for hint in hints {
            if let Some(replica) = self.registry.replica(hint.range) {
                replica.receive_hint(from, hint);
            }
        }
    }
}
