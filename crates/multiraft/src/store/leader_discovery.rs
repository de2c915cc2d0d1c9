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
    /// Asks `store` for the ranges that it may lead and that have no leader as far as is known here.
    pub(crate) fn query_leaders(&self, store: StoreId) {
        let lost: Vec<LeaderQuery> = self
            .registry
            .replicas()
            .iter()
            .filter(|it| !it.has_live_leader() && it.descriptor().replica_on(store).is_some())
            .map(|it| it.lost())
            .collect();
        for lost in lost.chunks(RANGES_MAX) {
            self.context.send_discovery(store, kind::LEADER_QUERY, encode_query(lost));
        }
    }

    /// Answers what a peer asks for: where a replica leads, and where it does not, if that is asked.
    pub(crate) fn answer_leader_query(&self, from: StoreId, question: Message, all: bool) {
        let Ok(lost) = decode_query(question.payload) else {
            self.context.metrics.malformed_messages.inc();
            return;
        };
        let (mut hints, mut behind) = (Vec::new(), Vec::new());
        for lost in lost {
            let Some(replica) = self.registry.replica(lost.range) else {
                if all {
                    // What is not here leads in no term, and whoever follows it waits for nothing.
                    hints.push(LeaderHint { range: lost.range, leader: None, term: u64::MAX });
                }
                continue;
            };
            let Some(hint) = replica.hint_for(from, lost) else { continue };
            let leads = hint.leader.is_some();
            if leads && lost.applied > 0 {
                // It has data, knows that it does not lead, and is sent below what it lacks.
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
            // One after the other: they may be all that this node has.
            self.context.runtime.spawn(Box::pin(async move {
                for replica in behind {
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

    /// A peer says what it leads.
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
