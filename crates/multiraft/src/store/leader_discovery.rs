//! Leader discovery between stores: asks a peer about many ranges at once, and answers such queries.
//!
//! [`crate::replica::leader_discovery`] describes the protocol.

use cribwork_transport::Message;
use cribwork_types::StoreId;

use crate::format::kind;
use crate::format::leader_hint::{
    Claim, Lost, RANGES_MAX, decode_claims, decode_question, encode_claims, encode_question,
};
use crate::store::Node;

impl Node {
    /// Asks `store` for the ranges that it may lead and that have no leader as far as is known here.
    pub(crate) fn ask_who_leads(&self, store: StoreId) {
        let lost: Vec<Lost> = self
            .registry
            .replicas()
            .iter()
            .filter(|it| !it.has_live_leader() && it.descriptor().replica_on(store).is_some())
            .map(|it| it.lost())
            .collect();
        for lost in lost.chunks(RANGES_MAX) {
            self.context.send_leads(store, kind::WHO_LEADS, encode_question(lost));
        }
    }

    /// Answers what a peer asks for: where a replica leads, and where it does not, if that is asked.
    pub(crate) fn say_what_leads(&self, from: StoreId, question: Message, all: bool) {
        let Ok(lost) = decode_question(question.payload) else {
            self.context.metrics.malformed_messages.inc();
            return;
        };
        let (mut claims, mut behind) = (Vec::new(), Vec::new());
        for lost in lost {
            let Some(replica) = self.registry.replica(lost.range) else {
                if all {
                    // What is not here leads in no term, and whoever follows it waits for nothing.
                    claims.push(Claim { range: lost.range, leader: None, term: u64::MAX });
                }
                continue;
            };
            let Some(claim) = replica.claim_to(from, lost) else { continue };
            let leads = claim.leader.is_some();
            if leads && lost.applied > 0 {
                // It has data, knows that it does not lead, and is sent below what it lacks.
                replica.lifecycle().note_informed(from);
            }
            if leads && all {
                replica.resign_if_alone(claim.term);
            }
            if leads || all {
                claims.push(claim);
            }
            if leads && lost.applied < replica.applied_index() {
                behind.push(replica);
            }
        }
        if !behind.is_empty() {
            // One after the other: they may be all that this node has.
            self.context.runtime.spawn(Box::pin(async move {
                for replica in behind {
                    if let Ok(live) = replica.instance().await {
                        live.raft.heartbeat().await;
                    }
                }
            }));
        }
        if !claims.is_empty() {
            self.context.send_leads(from, kind::LEADS, encode_claims(&claims));
        }
    }

    /// A peer says what it leads.
    pub(crate) fn told_of_leaders(&self, from: StoreId, answer: Message) {
        let Ok(claims) = decode_claims(answer.payload) else {
            self.context.metrics.malformed_messages.inc();
            return;
        };
        for claim in claims {
            if let Some(replica) = self.registry.replica(claim.range) {
                replica.told_of_leader(from, claim);
            }
        }
    }
}
