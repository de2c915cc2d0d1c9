//! Quotas, certificates, zones, holds and drains: what refuses work already is a problem, and what will is a warning.

use std::collections::{BTreeMap, BTreeSet};

use cribwork_pd::OUTAGE_HOLD;
use cribwork_proto::cribwork::monitor::{
    BlockingHold, CertificateExpiry, CriticalZone, LapsedCursor, NamespaceUsage, NodeReport,
    StoreAge,
};
use cribwork_rpc::units::approximate_size as size;
use cribwork_tls::{Expiry, NODE, SHARED_AUTHORITY_HINT};
use cribwork_types::Timestamp;
use cribwork_types::feed::{is_chain_cursor, run_of_cursor};
use cribwork_types::namespace::ETCD_PORT_PREFIX;

use super::{Judge, count, ids};
use crate::survey::store_of;
use crate::verdict::{Problem, ProblemKind as Kind};

/// A namespace is near its quota from this share on.
const NEAR_QUOTA_PERCENT: u64 = 80;
/// A drain that has lasted this long has probably been forgotten.
const LONG_DRAIN_MS: u64 = 24 * 60 * 60 * 1000;
/// How the service safe points of Cribwork's own client are named.
const CLIENT_HOLD_PREFIX: &str = "cribwork-client-";

impl Judge<'_> {
    /// Judges what the `reports` of the running stores say about the future.
    pub(super) fn outlook(&mut self, reports: &[&NodeReport]) {
        self.namespaces(reports);
        self.certificates(reports);
        self.authorities(reports);
        self.ports(reports);
        self.encryption(reports);
        self.transactions(reports);
        let leader = self.survey.placement.as_ref().map(|view| view.status.placement_leader);
        if let Some(report) = leader.and_then(|leader| self.survey.report(leader)) {
            report.critical_zones.iter().for_each(|zone| self.zone(zone));
            report.blocking_holds.iter().for_each(|hold| self.hold(hold));
            report.lapsed_cursors.iter().for_each(|cursor| self.lapsed_cursor(cursor));
            report.drains.iter().for_each(|drain| self.drain(*drain));
            report.restart_loops.iter().for_each(|it| self.restart_loop(*it));
        }
    }

    fn drain(&mut self, StoreAge { store, age_ms }: StoreAge) {
        if age_ms >= LONG_DRAIN_MS {
            let message = format!("store {store} has been drained for {}", period(age_ms));
            let hint = format!(
                "return it to service with `cribwork drain {store} --undo`, or remove it with \
                 `cribwork decommission {store}`"
            );
            self.found(Kind::LongDrain, Some(store), &format!("store {store}"), message, hint);
        }
    }

    fn restart_loop(&mut self, StoreAge { store, age_ms }: StoreAge) {
        let message =
            format!("store {store} has kept restarting or losing contact for {}", period(age_ms));
        let hint = "read its log, and check its memory limit and its network; until it stays up, it \
                    gets no leaders and counts as down for repair";
        let subject = format!("store {store}");
        self.found(Kind::RestartLoop, Some(store), &subject, message, hint.to_owned());
    }

    /// Adds a problem or a warning, depending on `kind`, about `subject`.
    pub(super) fn found(
        &mut self,
        kind: Kind,
        store: Option<u64>,
        subject: &str,
        message: String,
        hint: String,
    ) {
        let list = if kind.is_warning() { &mut self.warnings } else { &mut self.problems };
        list.push(Problem { kind, store, subject: Some(subject.to_owned()), message, hint });
    }

    fn namespaces(&mut self, reports: &[&NodeReport]) {
        // During a leader transfer, two nodes may report one namespace.
        let all = reports.iter().flat_map(|report| &report.namespaces);
        let by_name: BTreeMap<_, _> = all.map(|usage| (&usage.name, usage)).collect();
        for NamespaceUsage { name, counted_bytes, quota_bytes, full } in by_name.into_values() {
            let percent = counted_bytes.saturating_mul(100).checked_div(*quota_bytes).unwrap_or(0);
            let usage = format!("{} of {}", size(*counted_bytes), size(*quota_bytes));
            let (kind, state) = match full {
                true => (Kind::NamespaceFull, "is at its quota, and refuses new data".to_owned()),
                false if percent >= NEAR_QUOTA_PERCENT => {
                    (Kind::NamespaceNearQuota, format!("has used {percent} % of its quota"))
                }
                false => continue,
            };
            let hint = "delete keys and compact (`etcdctl compact REVISION`), or raise the quota with \
                        `cribwork config set etcd_index_max SIZE`";
            let message = format!("the etcd namespace {name} {state} ({usage})");
            self.found(kind, None, name, message, hint.to_owned());
        }
    }

    fn certificates(&mut self, reports: &[&NodeReport]) {
        // A user may be connected to several nodes, and all have the users' authority.
        let mut seen = BTreeSet::new();
        for report in reports {
            for it in report.certificates.iter().filter(|it| it.left_s < Expiry::WARNING_S) {
                if it.name == NODE
                    || it.name.starts_with(ETCD_PORT_PREFIX)
                    || seen.insert((&it.name, it.expires_at_s))
                {
                    self.certificate(store_of(report), it);
                }
            }
        }
    }

    fn certificate(&mut self, id: u64, it: &CertificateExpiry) {
        let CertificateExpiry { name, authority, expires_at_s, left_s } = it;
        let date = Expiry::date_of(*expires_at_s);
        let when = match u64::try_from(*left_s) {
            Ok(left_s) => format!("expires in {} ({date})", period(left_s.saturating_mul(1000))),
            Err(_) => format!("expired at {date}"),
        };
        if let Some(namespace) = name.strip_prefix(ETCD_PORT_PREFIX) {
            let subject = format!("the port of etcd namespace {namespace} on store {id}");
            let kind =
                if *left_s < 0 { Kind::CertificateExpired } else { Kind::CertificateExpiring };
            let hint = match authority.as_str() {
                "" => "replace the port's cert-file and key-file; the node rereads them".to_owned(),
                _ => format!("renew its authority {authority:?}, and replace the port's files"),
            };
            return self.found(
                kind,
                Some(id),
                &subject,
                format!("the certificate of {subject} {when}"),
                hint,
            );
        }
        let rotate = "issue certificates from a new or renewed authority, and replace the old one in \
                      the files; `cribwork cert list` shows all dates";
        let (store, subject, owner, renew) = match name.as_str() {
            "" => {
                let message = format!("the users' authority {authority:?} {when}");
                return self.found(
                    Kind::CertificateExpiring,
                    None,
                    authority,
                    message,
                    rotate.into(),
                );
            }
            NODE => (Some(id), format!("store {id}"), "node HOST...".to_owned(), "the node"),
            user => (None, format!("user {user}"), format!("user {user}"), "its clients"),
        };
        let (cause, hint) = match authority.as_str() {
            "" => (
                String::new(),
                format!("run `cribwork cert {owner} --renew`, and give {renew} the new file"),
            ),
            authority => (format!(", with its authority {authority:?}"), rotate.to_owned()),
        };
        let kind = match store.is_some() && *left_s < 0 {
            true => Kind::CertificateExpired,
            false => Kind::CertificateExpiring,
        };
        self.found(
            kind,
            store,
            &subject,
            format!("the certificate of {subject} {when}{cause}"),
            hint,
        );
    }

    fn authorities(&mut self, reports: &[&NodeReport]) {
        let mut stores = BTreeMap::<&str, Vec<u64>>::new();
        for report in reports.iter().filter(|report| !report.shared_authority.is_empty()) {
            stores.entry(&report.shared_authority).or_default().push(store_of(report));
        }
        for (why, stores) in stores {
            let message = format!("on {}, {why}", ids("store", &stores));
            let store = (stores.len() == 1).then_some(stores[0]);
            self.found(
                Kind::SharedAuthority,
                store,
                "ca.crt",
                message,
                SHARED_AUTHORITY_HINT.into(),
            );
        }
    }

    fn zone(&mut self, CriticalZone { zone, ranges, placement }: &CriticalZone) {
        // A cluster with all nodes in one zone is not meant to survive its loss.
        if self.stores.iter().all(|node| node.zone == *zone) {
            return self
                .notes
                .push(format!("all nodes are in zone {zone}, so its loss takes every quorum"));
        }
        let groups = [
            (*ranges > 0).then(|| count(*ranges, "range")),
            placement.then(|| "the placement group".to_owned()),
        ];
        let groups = groups.into_iter().flatten().collect::<Vec<_>>().join(" and ");
        let message = format!("the loss of zone {zone} would take the quorum of {groups}");
        let zones: BTreeSet<&str> = self.stores.iter().map(|node| node.zone.as_str()).collect();
        let hint = match zones.len() {
            ..3 => "start nodes in at least three zones, each with `--zone NAME`",
            _ => {
                "replicas spread over the zones by themselves; if this stays, `cribwork explain range ID` \
                 says why, usually too few nodes in the other zones"
            }
        };
        self.found(Kind::ZoneHoldsQuorum, None, zone, message, hint.to_owned());
    }

    fn hold(&mut self, BlockingHold { kind, name, age_ms, expires_in_ms }: &BlockingHold) {
        let age = period(*age_ms);
        let (holder, hint) = match kind.as_str() {
            // A chain needs these versions for its next increment.
            "cursor" if is_chain_cursor(name) => {
                let left = period(*expires_in_ms);
                return self.notes.push(format!(
                    "the backup chain {name} keeps {age} of old versions; its next backup is due within {left}"
                ));
            }
            "cursor" if run_of_cursor(name).is_some() => (
                format!("the cursor {name} of a running or interrupted backup"),
                format!(
                    "let it finish, or run it again; unless renewed, the hold ends in {}",
                    period(*expires_in_ms)
                ),
            ),
            "cursor" => (
                format!("the cursor {name}"),
                format!("restart its consumer, or run `cribwork feed delete-cursor {name}`"),
            ),
            _ if name == OUTAGE_HOLD => {
                let left = period(*expires_in_ms);
                return self.notes.push(format!(
                    "garbage collection waits for clients to return after an outage, for another {left}"
                ));
            }
            _ if name.starts_with(CLIENT_HOLD_PREFIX) => (
                format!("the service safe point {name} of a long transaction, scan or backup"),
                "let it finish, or stop its client; the hold ends a minute later".to_owned(),
            ),
            _ => (
                format!("the service safe point {name}"),
                format!(
                    "make the program that set it advance or remove it; unless renewed, it ends in {}",
                    period(*expires_in_ms)
                ),
            ),
        };
        let message =
            format!("{holder} blocks garbage collection, and keeps {age} of old versions");
        self.found(Kind::GcBlocked, None, name, message, hint);
    }

    fn transactions(&mut self, reports: &[&NodeReport]) {
        let all = reports.iter().filter_map(|report| report.blocking_transaction);
        let Some(oldest) = all.min_by_key(|it| it.start_ts) else { return };
        let (ts, range) = (oldest.start_ts, oldest.range);
        let now_ms = self.survey.placement.as_ref().map(|view| view.status.tso_physical_ms);
        let age = now_ms.and_then(|now_ms| now_ms.checked_sub(Timestamp(ts).physical_ms()));
        let age = age.map(|age_ms| format!(", open for {},", period(age_ms))).unwrap_or_default();
        let message = format!(
            "the transaction {ts}{age} blocks garbage collection with its locks in range {range}"
        );
        let hint = format!("`cribwork txn show {ts}` lists its keys; end it, or stop its client");
        self.found(Kind::GcBlocked, None, &format!("transaction {ts}"), message, hint);
    }

    fn lapsed_cursor(&mut self, LapsedCursor { name, lag_ms, max_lag_ms, expired }: &LapsedCursor) {
        let (lag, max_lag) = (period(*lag_ms), period(*max_lag_ms));
        let delete = format!("if it is no longer needed, run `cribwork feed delete-cursor {name}`");
        let loss = if *expired { "its history is gone" } else { "its history may go at any time" };
        let (kind, message, remedy) = match (is_chain_cursor(name), expired) {
            _ if run_of_cursor(name).is_some() => (
                Kind::BackupStopped,
                format!("the backup with the cursor {name} began {lag} ago, and was interrupted"),
                "run `cribwork backup create` again, which starts over",
            ),
            (true, _) => (
                Kind::BackupStopped,
                format!("the backup chain {name} has stopped: its last backup is {lag} old"),
                "run `cribwork backup create`, and check its scheduled job or `cribwork backup follow`",
            ),
            (false, false) => (
                Kind::CursorLapsed,
                format!("the cursor {name} is {lag} behind"),
                "restart its consumer now",
            ),
            (false, true) => (
                Kind::CursorLapsed,
                format!("the cursor {name} has expired, {lag} behind"),
                "start its consumer again from a snapshot, with a reset cursor",
            ),
        };
        let message = format!("{message} (--max-lag {max_lag}), and {loss}");
        self.found(kind, None, name, message, format!("{remedy}; {delete}"));
    }
}

/// A period in the largest unit of which it has at least two, rounded down.
fn period(ms: u64) -> String {
    let units = [("day", 86_400_000), ("hour", 3_600_000), ("minute", 60_000)];
    let unit = units.into_iter().find(|(_, unit_ms)| ms >= 2 * unit_ms);
    let (name, unit_ms) = unit.unwrap_or(("second", 1000));
    count(ms / unit_ms, name)
}
