//! The Prometheus metrics of the service.

use std::sync::Arc;
use std::time::Duration;

use cribwork_proto::errorpb;
use cribwork_rpc::admission::ResponseMetrics;
use cribwork_types::RangeId;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use crate::concurrency::contention::{ConflictKind, Contention};
use crate::latency::{Latencies, LatencyHistogram};
use crate::request::failure::Failure;
use crate::request::kind::Kind;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct KindLabel {
    kind: &'static str,
}

#[derive(Clone, Debug)]
struct KindMetrics {
    requests: Counter,
    seconds: LatencyHistogram,
}

/// Shared handles to the service's metrics. Clones update the same values.
#[derive(Clone, Debug)]
pub struct KvMetrics {
    /// Indexed by [`Kind`], so that a request needs no label lookup.
    kinds: Vec<KindMetrics>,
    region_errors: Family<KindLabel, Counter>,
    failures: Family<KindLabel, Counter>,
    pub(crate) busy: Counter,
    pub(crate) paced_writes: Counter,
    pub(crate) undetermined: Counter,
    pub(crate) proposals: Counter,
    pub(crate) commits: Counter,
    pub(crate) one_shot_groups: Counter,
    pub(crate) one_shot_failures: Counter,
    pub(crate) one_shot_allocations: Counter,
    pub(crate) one_round_checks: Counter,
    pub(crate) one_round_declines: Counter,
    pub(crate) reservation_waits: Counter,
    pub(crate) latch_waits: Counter,
    pub(crate) lock_waits: Counter,
    pub(crate) reported_lock_waits: Counter,
    pub(crate) parked_writes: Counter,
    deadlocks: Counter,
    write_conflicts: Counter,
    refresh_conflicts: Counter,
    pub(crate) contention: Arc<Contention>,
    pub(crate) inline_reads: Counter,
    pub(crate) offloaded_reads: Counter,
    pub(crate) follower_reads: Counter,
    pub(crate) index_questions: Counter,
    pub(crate) responses: ResponseMetrics,
    pub(crate) relayed_writes: Counter,
    pub(crate) covering_relays: Counter,
    pub(crate) slow_requests: Counter,
    pub(crate) traces_exported: Counter,
    pub(crate) traces_dropped: Counter,
}

impl KvMetrics {
    /// Creates the metrics and registers them in `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        Self::register_with(registry, ResponseMetrics::default())
    }

    /// As [`Self::register`], with the metrics of the node's response budget.
    #[doc(hidden)]
    pub fn register_with(registry: &mut Registry, responses: ResponseMetrics) -> Self {
        let requests = Family::<KindLabel, Counter>::default();
        let seconds = Family::<KindLabel, LatencyHistogram>::default();
        let kinds = Kind::NAMES
            .iter()
            .map(|kind| KindMetrics {
                requests: requests.get_or_create(&KindLabel { kind }).clone(),
                seconds: seconds.get_or_create(&KindLabel { kind }).clone(),
            })
            .collect();
        let metrics = Self {
            kinds,
            region_errors: Family::default(),
            failures: Family::default(),
            busy: Counter::default(),
            paced_writes: Counter::default(),
            undetermined: Counter::default(),
            proposals: Counter::default(),
            commits: Counter::default(),
            one_shot_groups: Counter::default(),
            one_shot_failures: Counter::default(),
            one_shot_allocations: Counter::default(),
            one_round_checks: Counter::default(),
            one_round_declines: Counter::default(),
            reservation_waits: Counter::default(),
            latch_waits: Counter::default(),
            lock_waits: Counter::default(),
            reported_lock_waits: Counter::default(),
            parked_writes: Counter::default(),
            deadlocks: Counter::default(),
            write_conflicts: Counter::default(),
            refresh_conflicts: Counter::default(),
            contention: Arc::default(),
            inline_reads: Counter::default(),
            offloaded_reads: Counter::default(),
            follower_reads: Counter::default(),
            index_questions: Counter::default(),
            responses,
            relayed_writes: Counter::default(),
            covering_relays: Counter::default(),
            slow_requests: Counter::default(),
            traces_exported: Counter::default(),
            traces_dropped: Counter::default(),
        };
        registry.register("cribwork_kv_requests", "Requests, by RPC", requests);
        registry.register("cribwork_kv_seconds", "Request latency, by RPC", seconds);
        registry.register(
            "cribwork_kv_region_errors",
            "Requests that failed with a region error, by error",
            metrics.region_errors.clone(),
        );
        registry.register(
            "cribwork_kv_failures",
            "Requests that failed with any other error, by kind of error",
            metrics.failures.clone(),
        );
        metrics.register_totals(registry);
        metrics.register_one_shots(registry);
        metrics.register_serializable(registry);
        registry.register_collector(Box::new(metrics.contention.clone()));
        metrics
    }

    fn register_serializable(&self, registry: &mut Registry) {
        let mut counter = |name: &str, help: &str, counter: &Counter| {
            registry.register(format!("cribwork_kv_{name}"), help, counter.clone());
        };
        let help = "Transactions whose reads were checked for a commit in one round";
        counter("one_round_checks", help, &self.one_round_checks);
        let help = "Such checks that were declined, so that the transaction took two phases";
        counter("one_round_declines", help, &self.one_round_declines);
        let help = "Requests that waited for the reservation of an older transaction";
        counter("reservation_waits", help, &self.reservation_waits);
    }

    fn register_one_shots(&self, registry: &mut Registry) {
        let mut counter = |name: &str, help: &str, counter: &Counter| {
            registry.register(format!("cribwork_kv_one_shot_{name}"), help, counter.clone());
        };
        counter("groups", "Groups of one-shot requests run as one command", &self.one_shot_groups);
        counter("failures", "One-shot requests whose steps failed", &self.one_shot_failures);
        let help = "Groups of one-shot requests that waited for timestamps";
        counter("allocations", help, &self.one_shot_allocations);
    }

    /// Registers the metrics that have no label.
    fn register_totals(&self, registry: &mut Registry) {
        let help = "Memory held by responses that are being built or sent";
        registry.register("cribwork_kv_answer_bytes", help, self.responses.bytes.clone());
        let help = "Request traces that the collector accepted";
        registry.register("cribwork_traces_exported", help, self.traces_exported.clone());
        let help = "Request traces dropped because the queue was full or the collector failed";
        registry.register("cribwork_traces_dropped", help, self.traces_dropped.clone());
        let mut counter = |name: &str, help: &str, counter: &Counter| {
            registry.register(format!("cribwork_kv_{name}"), help, counter.clone());
        };
        counter("slow_requests", "Requests that took at least slow_request", &self.slow_requests);
        counter("busy", "Requests refused because a limit was reached", &self.busy);
        counter("paced_writes", "Writes delayed because compaction was behind", &self.paced_writes);
        counter("undetermined", "Writes whose outcome is unknown", &self.undetermined);
        counter("proposals", "Writes proposed to a Raft group", &self.proposals);
        counter("commits", "Commits and prewrites that wrote commit records", &self.commits);
        counter("latch_waits", "Commands that waited for a latch", &self.latch_waits);
        counter("lock_waits", "Waits for a pessimistic lock", &self.lock_waits);
        let help = "Lock waits reported to the deadlock detector";
        counter("reported_lock_waits", help, &self.reported_lock_waits);
        let help = "Locks and commits that waited in memory for the next write of their key";
        counter("parked_writes", help, &self.parked_writes);
        counter("deadlocks", "Lock waits aborted to break a deadlock", &self.deadlocks);
        counter(
            "write_conflicts",
            "Prewrites and lock requests refused because of a newer commit of the key",
            &self.write_conflicts,
        );
        counter(
            "refresh_conflicts",
            "Read refreshes of serializable transactions that found a newer commit",
            &self.refresh_conflicts,
        );
        counter("inline_reads", "Point reads served inline, without a task", &self.inline_reads);
        counter(
            "offloaded_reads",
            "Reads that missed the block cache and moved to another thread",
            &self.offloaded_reads,
        );
        counter("follower_reads", "Reads served by a follower", &self.follower_reads);
        counter("index_questions", "ReadIndex requests sent to leaders", &self.index_questions);
        counter(
            "relayed_writes",
            "Writes that a follower relayed to the leader",
            &self.relayed_writes,
        );
        counter(
            "covering_relays",
            "Raw requests that this store relayed to raw-only ranges",
            &self.covering_relays,
        );
        counter("answer_waits", "Reads that waited for response memory", &self.responses.waits);
        counter(
            "stalled_clients",
            "Connections closed because the client did not read its responses",
            &self.responses.stalled_clients,
        );
    }

    /// Counts a conflict between transactions in `range`.
    pub(crate) fn conflict(&self, range: RangeId, conflict: ConflictKind) {
        match conflict {
            ConflictKind::Write => &self.write_conflicts,
            ConflictKind::Wait => &self.lock_waits,
            ConflictKind::Deadlock => &self.deadlocks,
            ConflictKind::Refresh => &self.refresh_conflicts,
        }
        .inc();
        self.contention.record(range, conflict);
    }

    /// Records a request of `kind` that completed in `took`.
    pub(crate) fn observe(&self, kind: Kind, took: Duration, failure: Option<&Failure>) {
        let of_kind = &self.kinds[kind as usize];
        of_kind.requests.inc();
        of_kind.seconds.observe(took);
        if let Some(failure) = failure {
            self.failed(failure);
        }
    }

    /// Adds up the histograms of all RPCs by class.
    pub(crate) fn latencies(&self) -> Latencies {
        let mut all = Latencies { committed: self.commits.get(), ..Latencies::default() };
        for (kind, metrics) in Kind::ALL.iter().zip(&self.kinds) {
            metrics.seconds.add_to(match kind {
                Kind::Prewrite | Kind::OneShot | Kind::Commit => &mut all.commits,
                _ if kind.is_read() => &mut all.reads,
                _ => &mut all.writes,
            });
        }
        all
    }

    fn failed(&self, failure: &Failure) {
        let kind = match failure {
            Failure::Region(error) => {
                if error.server_is_busy.is_some() {
                    self.busy.inc();
                }
                let kind = region_error_name(error);
                self.region_errors.get_or_create(&KindLabel { kind }).inc();
                return;
            }
            Failure::Undetermined(_) | Failure::RelayFailed(_) => {
                self.undetermined.inc();
                "undetermined"
            }
            Failure::Key(_) => "key",
            Failure::Refused(_) => "refused",
            Failure::Internal(_) => "internal",
        };
        self.failures.get_or_create(&KindLabel { kind }).inc();
    }
}

pub(crate) fn region_error_name(error: &errorpb::Error) -> &'static str {
    let names = [
        (error.not_leader.is_some(), "not_leader"),
        (error.region_not_found.is_some(), "region_not_found"),
        (error.key_not_in_region.is_some(), "key_not_in_region"),
        (error.epoch_not_match.is_some(), "epoch_not_match"),
        (error.server_is_busy.is_some(), "server_is_busy"),
        (error.stale_command.is_some(), "stale_command"),
        (error.store_not_match.is_some(), "store_not_match"),
        (error.raft_entry_too_large.is_some(), "raft_entry_too_large"),
        (error.mismatch_peer_id.is_some(), "mismatch_peer_id"),
        (error.disk_full.is_some(), "disk_full"),
        (error.read_index_not_ready.is_some(), "read_index_not_ready"),
        (error.proposal_in_merging_mode.is_some(), "proposal_in_merging_mode"),
        (error.data_is_not_ready.is_some(), "data_is_not_ready"),
    ];
    names.iter().find(|(is, _)| *is).map_or("other", |(_, name)| name)
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    use super::*;

    #[test]
    fn busy_is_counted_as_such_and_as_a_region_error() {
        let mut registry = Registry::default();
        let metrics = KvMetrics::register(&mut registry);
        let busy = crate::request::failure::busy("a queue is full", 5);
        metrics.observe(Kind::RawPut, Duration::from_millis(1), Some(&busy));
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        for line in [
            "cribwork_kv_busy_total 1",
            "cribwork_kv_region_errors_total{kind=\"server_is_busy\"} 1",
            "cribwork_kv_requests_total{kind=\"raw_put\"} 1",
            "cribwork_kv_requests_total{kind=\"raw_get\"} 0",
        ] {
            assert!(text.contains(line), "{line}\n{text}");
        }
    }
}
