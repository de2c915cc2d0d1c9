//! Dispatches messages from other nodes to their replica, or to the pending RPC that they answer.

use std::sync::Arc;
use std::time::Duration;

use cribwork_transport::{Class, Message, MessageHandler};
use cribwork_types::{RangeDescriptor, ReplicaRole, StoreId, mutant};

use crate::apply::Job;
use crate::format::kind;
use crate::replica::Replica;
use crate::replica::campaign::vote_lease_left;
use crate::replica::conf_change::ReplicaChange;
use crate::store::Node;

/// The transport's message handler for a store.
pub(crate) struct Inbound {
    pub(crate) node: Arc<Node>,
}

impl MessageHandler for Inbound {
    fn on_message(&self, from: StoreId, message: Message) {
        let node = &self.node;
        match message.kind {
            kind::LIVENESS => self.liveness(from, message),
            answer if kind::is_answer(answer) => {
                let now = || node.context.runtime.now();
                node.context.rpcs.answer(from, message.call, message.payload, now);
            }
            kind::NEEDS_SNAPSHOT => self.needs_snapshot(message),
            kind::DESCRIPTOR_LOOKUP => self.answer_descriptor_lookup(from, &message),
            kind::DESCRIPTOR => self.descriptor_received(from, message),
            kind::REMOVED => self.gone(message),
            kind::TOMBSTONE => self.tombstoned(from, &message),
            kind::LEADER_QUERY => self.node.answer_leader_query(from, message, false),
            kind::LEADER_CHECK => self.node.answer_leader_query(from, message, true),
            kind::LEADER_HINTS => self.node.receive_hints(from, message),
            kind::PRE_VOTE => self.pre_vote(from, message),
            _ => self.request(from, message),
        }
    }

    fn on_connected(&self, peer: StoreId) {
        for replica in self.node.registry.active_replicas() {
            let Some(active) = replica.active() else { continue };
            let Some(member) = replica.descriptor().replica_on(peer) else {
                continue;
            };
            if replica.leader().is_self {
                let work = async move { active.raft.reset_backoff(member.id).await };
                self.node.context.runtime.spawn(Box::pin(work));
            }
        }
    }

    /// Responses in flight on the peer's previous stream are lost. Fail their RPCs now, so that callers retry without
    /// waiting for a timeout.
    fn on_accepted(&self, peer: StoreId) {
        self.node.context.rpcs.fail_all(peer);
        self.node.snapshots.drop_from(peer);
    }

    fn on_round_trip(&self, peer: StoreId, took: Duration) {
        let context = &self.node.context;
        context.round_trips.record(peer, took, context.runtime.now());
    }

    fn on_disconnected(&self, peer: StoreId) {
        self.node.context.rpcs.fail_all(peer);
        let active = self.node.registry.active_replicas();
        let known = active.iter().map(|replica| replica.leadership().known());
        let led_ms = known
            .filter(|known| known.store == Some(peer))
            .map(|known| known.last_message_ms)
            .max();
        self.node.context.liveness.reset(peer, Duration::from_millis(led_ms.unwrap_or(0)));
        // The peer may have held the only other copy of a backlog.
        active.iter().for_each(|replica| replica.backlog().flush());
    }
}

/// True if the receiver would write the message's content to disk.
fn brings_data(message: &Message) -> bool {
    match message.kind {
        kind::SNAPSHOT => true,
        kind::APPEND => {
            crate::raft::stream_append(&message.payload).is_some_and(crate::raft::brings_entries)
        }
        _ => false,
    }
}

impl Inbound {
    fn liveness(&self, from: StoreId, message: Message) {
        let context = &self.node.context;
        if context.is_former_peer(from) {
            return;
        }
        let extension = context.lease_extension_for(from);
        context.liveness.note_cpu_share(from, message.from.get());
        match context.liveness.receive(
            &context.support,
            from,
            (message.payload, message.call),
            extension,
        ) {
            Ok(_) => context.note_peer(from),
            Err(_) => drop(context.metrics.malformed_messages.inc()),
        }
    }

    /// Delays a pre-vote that arrives just before a vote lease ends, and then handles it like any late message. A
    /// refusal would delay its candidate much longer.
    fn pre_vote(&self, from: StoreId, message: Message) {
        let replica = self.node.registry.replica(message.range);
        let Some(rest) = replica.and_then(|replica| vote_lease_left(&replica)) else {
            return self.request(from, message);
        };
        let later = Self { node: self.node.clone() };
        self.node.context.runtime.spawn(Box::pin(async move {
            later.node.context.runtime.sleep(rest).await;
            if !later.node.context.is_stopping() {
                later.request(from, message);
            }
        }));
    }

    fn request(&self, from: StoreId, message: Message) {
        let node = &self.node;
        let Some(replica) = node.registry.replica(message.range) else {
            node.context.metrics.messages_unknown_range.inc();
            node.message_for_unknown_range(from, &message);
            return node.context.refuse(from, &message);
        };
        if replica.replica_id() != message.to {
            node.context.metrics.messages_unknown_range.inc();
            if replica.replica_id() < message.to {
                // The message is for a later replica on this store, so the local one may have been removed.
                node.message_for_unknown_range(from, &message);
            }
            return node.context.refuse(from, &message);
        }
        if matches!(message.kind, kind::APPEND | kind::HEARTBEAT) {
            replica.leadership().note_leader_message(from, message.from, replica.context());
            if !replica.is_initialised() {
                return self.append_without_log(from, &replica, &message);
            }
        }
        // Waking reads the disk on a worker, and that read may hang.
        let stays_quiesced = replica.is_withdrawn() && replica.active().is_none();
        if stays_quiesced || self.refuses_for_space(from, &replica, &message) {
            return node.context.refuse(from, &message);
        }
        if matches!(message.kind, kind::VOTE | kind::PRE_VOTE) {
            replica.answer_non_member(from, message.from);
            return replica.deliver_vote(from, message);
        }
        replica.deliver(from, message);
    }

    /// Answers an append to an uninitialised replica: a new member, or one that missed the split that created the
    /// range. Entries alone would leave a gap, so every append is rejected. The leader sends a snapshot once its log no
    /// longer starts at the first entry.
    fn append_without_log(&self, from: StoreId, replica: &Arc<Replica>, message: &Message) {
        replica.wake();
        let append = match message.kind {
            kind::APPEND => crate::raft::stream_append(&message.payload),
            _ => Some(message.payload.clone()),
        };
        match append.and_then(crate::raft::without_log) {
            Some(payload) => self.node.context.answer(from, message, payload),
            None => {
                self.ask(from, message, kind::NEEDS_SNAPSHOT);
                self.node.context.refuse(from, message);
            }
        }
    }

    /// True if this store has no space for `message`, and the range does without it. The members that the replica knows
    /// may be outdated, so it asks the sender, whose answer applies to the next messages.
    fn refuses_for_space(&self, from: StoreId, replica: &Replica, message: &Message) -> bool {
        if !replica.saves_space() || !brings_data(message) {
            return false;
        }
        self.ask(from, message, kind::DESCRIPTOR_LOOKUP);
        let context = &self.node.context;
        !context.disks.is_needed_by(message.range, context.runtime.now())
            || mutant!("spent-store-trusts-old-members")
    }

    /// Sends a message without content to the replica that has sent `message`.
    fn ask(&self, from: StoreId, message: &Message, kind: u8) {
        let ask = Message {
            range: message.range,
            from: message.to,
            to: message.from,
            kind,
            call: 0,
            payload: bytes::Bytes::new(),
        };
        self.node.context.send(from, Class::Control, ask);
    }

    /// Sends the descriptor to a member that does not know the range or its current members.
    fn answer_descriptor_lookup(&self, from: StoreId, message: &Message) {
        let Some(replica) = self.node.registry.replica(message.range) else {
            return;
        };
        let descriptor = replica.descriptor();
        let is_member = descriptor.replica_on(from).is_some_and(|it| it.id == message.from);
        if !is_member || !replica.is_initialised() {
            return;
        }
        let answer = Message {
            range: message.range,
            from: replica.replica_id(),
            to: message.from,
            kind: kind::DESCRIPTOR,
            call: if replica.needs(from) { kind::NEEDED } else { 0 },
            payload: descriptor.encode(),
        };
        self.node.context.send(from, Class::Control, answer);
    }

    fn descriptor_received(&self, from: StoreId, message: Message) {
        let node = self.node.clone();
        let descriptor = match RangeDescriptor::decode(message.payload) {
            Ok(descriptor) if descriptor.id == message.range => descriptor,
            _ => {
                node.context.metrics.malformed_messages.inc();
                return;
            }
        };
        let mine = descriptor.replica_on(node.context.options.store);
        if mine.is_none_or(|mine| mine.id != message.to) {
            return;
        }
        if message.call == kind::NEEDED {
            node.context.disks.note_needed_by(message.range, node.context.runtime.now());
        }
        if node.registry.replica(message.range).is_some_and(|it| it.replica_id() == message.to) {
            return;
        }
        let by = (from, message.from);
        node.applier.offer_apply(Job::CreateUninitialised {
            host: self.node.as_host(),
            descriptor,
            id: message.to,
            by,
        });
    }

    /// Handles a member's report that the addressed replica was removed.
    fn gone(&self, message: Message) {
        let addressed = self.node.registry.replica(message.range);
        if addressed.is_none_or(|replica| replica.replica_id() != message.to) {
            return;
        }
        match RangeDescriptor::decode(message.payload) {
            Ok(now) if now.id == message.range => drop(self.node.applier.remove_if_stale(&now)),
            _ => drop(self.node.context.metrics.malformed_messages.inc()),
        }
    }

    /// Handles a store's report that it has a tombstone for a current member, which was added again under its old id.
    /// That replica can never exist, so the leader removes the learner.
    fn tombstoned(&self, from: StoreId, message: &Message) {
        let Some(replica) = self.node.registry.replica(message.range) else { return };
        let descriptor = replica.descriptor();
        let learner = descriptor.replica(message.from).filter(|it| {
            it.store == from && it.role == ReplicaRole::Learner && replica.leader().is_self
        });
        let Some(learner) = learner else { return };
        self.node.context.runtime.spawn(Box::pin(async move {
            let change = ReplicaChange::Members { promote: vec![], remove: vec![learner.id] };
            if let Err(error) = replica.change_replicas(change).await {
                // The store reports the tombstone again on the next message.
                tracing::info!(range = %replica.range_id(), %error, "cannot remove a learner that has a tombstone");
            }
        }));
    }

    /// Compacts the first log entry, which makes Raft send a snapshot. The leader need not serve yet: its quorum may
    /// depend on the uninitialised member.
    fn needs_snapshot(&self, message: Message) {
        let Some(replica) = self.node.registry.replica(message.range) else {
            return;
        };
        if replica.replica_id() != message.to || !replica.leadership().is_elected() {
            return;
        }
        let Some(active) = replica.active() else { return };
        self.node
            .context
            .runtime
            .spawn(Box::pin(async move { active.raft.compact_first_entry().await }));
    }
}

impl Node {
    /// Handles a message for a range that this store does not know, such as the right side of a split that it has not
    /// applied or has missed.
    ///
    /// The next step depends on the range's bounds, so this asks the sender for its descriptor. The sender may be a
    /// candidate: if the leader has died, the election may need this member's vote. The message itself is dropped, and
    /// the sender retries.
    pub(crate) fn message_for_unknown_range(&self, from: StoreId, message: &Message) {
        let wants_a_member = matches!(
            message.kind,
            kind::SNAPSHOT | kind::APPEND | kind::HEARTBEAT | kind::VOTE | kind::PRE_VOTE
        );
        if !wants_a_member || self.registry.is_creating() {
            return;
        }
        let who = Message {
            range: message.range,
            from: message.to,
            to: message.from,
            kind: kind::DESCRIPTOR_LOOKUP,
            call: 0,
            payload: bytes::Bytes::new(),
        };
        self.context.send(from, Class::Control, who);
    }
}
