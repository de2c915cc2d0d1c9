//! The rights that each request needs, and what it counts with against the node's memory and its user's rate.

use bytes::Bytes;
use cribwork_auth::{Access, Need, Rights, Space};
use cribwork_proto::cribwork::coordinator::change::Action;
use cribwork_proto::cribwork::coordinator::{
    ApplyRequest, Change, CommitRequest, Expiring, ReadRequest, Span, WaitRequest, expiring,
};
use cribwork_rpc::admission::Lane;
use cribwork_types::keyspace::Prefix;
use cribwork_types::limits::{ONE_SHOT_KEYS_MAX, READ_PAGE_BYTES};
use cribwork_types::{KeyRange, log_key, mutant};
use prost::Message;

/// A key that `Apply` locks and returns counts with this size, because its value is held until the response is sent.
const GET_BYTES: usize = 128 << 10;
/// A key or row that `Read` asks for counts with this size, until its value is known.
const ROW_BYTES: usize = 1 << 10;
/// What a node keeps for each key or span of a `Commit`, besides its bytes.
const STEP_BYTES: usize = 512;
/// A `Read` of up to this many keys, and no scan, is a point read. It never queues behind commits.
const POINT_KEYS_MAX: usize = 128;

/// A user's rights on the transactional keys of a request.
pub(super) struct Keys<'r> {
    pub(super) rights: &'r Rights,
    /// Grants in a keyspace include its prefix.
    pub(super) prefix: Option<Prefix>,
}

impl Keys<'_> {
    fn check<'k>(&self, access: Access, keys: impl Iterator<Item = &'k Bytes>) -> Result<(), Need> {
        let stored = keys.map(|key| self.prefix.map_or_else(|| key.clone(), |it| it.add_to(key)));
        self.rights.check_keys(access, Space::Txn, stored)
    }

    fn check_span(&self, access: Access, Span { start, end }: Span) -> Result<(), Need> {
        let span = KeyRange { start, end };
        let span = self.prefix.map(|it| it.add_to_span(&span)).unwrap_or(span);
        self.rights.check_span(access, Space::Txn, &span.start, &span.end)
    }

    /// An append writes the counter of its log, and an entry whose number is not known yet.
    fn check_changes(&self, changes: &[Change]) -> Result<(), Need> {
        let keys = changes.iter().filter(|change| !is_append(change)).map(|change| &change.key);
        self.check(Access::Write, keys)?;
        let logs = changes.iter().filter(|it| is_append(it) && !mutant!("append-unauthorized"));
        logs.map(|change| log_key::span(&change.key)).try_for_each(|KeyRange { start, end }| {
            self.check_span(Access::Write, Span { start, end })
        })
    }

    /// Checks that the user has `access` to all that a `Commit` has read.
    pub(super) fn check_reads(&self, access: Access, request: &CommitRequest) -> Result<(), Need> {
        self.check(access, request.read_keys.iter())?;
        request.read_spans.iter().try_for_each(|span| self.check_span(access, span.clone()))
    }
}

fn is_append(change: &Change) -> bool {
    matches!(
        change.action,
        Some(
            Action::Append(_)
                | Action::Expiring(Expiring { action: Some(expiring::Action::Append(_)), .. })
        )
    )
}

/// True if one of `changes` needs [`FeatureLevel::APPLICATIONS`](cribwork_types::FeatureLevel::APPLICATIONS).
pub(super) fn has_newer_action(changes: &[Change]) -> bool {
    let mut actions = changes.iter().filter_map(|change| change.action.as_ref());
    actions.any(|it| matches!(it, Action::Append(_) | Action::Expiring(_) | Action::Expect(_)))
}

fn bounds_of(span: Option<&Span>) -> [&[u8]; 2] {
    span.map(|it| [&it.start[..], &it.end[..]]).unwrap_or_default()
}

/// A request of this service.
pub(super) trait Coordinated: Message + Clone + 'static {
    fn keyspace(&self) -> &str;

    fn check(&self, keys: &Keys<'_>) -> Result<(), Need>;

    /// The memory that it needs, besides its own bytes.
    fn memory(&self) -> usize;

    /// The timestamp that the caller has chosen, or 0.
    fn read_ts(&self) -> u64 {
        0
    }

    /// The keys that it uses at that timestamp, and the bounds of such spans. An empty one stands for no bound.
    fn bounds(&self) -> Vec<&[u8]> {
        Vec::new()
    }

    /// The lane in which it waits for admission.
    fn lane(&self) -> Lane {
        Lane::Coordinator
    }

    /// The spans that the stores have to read. Each counts as one more request.
    fn spans(&self) -> usize {
        0
    }
}

impl Coordinated for ReadRequest {
    fn keyspace(&self) -> &str {
        &self.keyspace
    }

    fn check(&self, keys: &Keys<'_>) -> Result<(), Need> {
        keys.check(Access::Read, self.keys.iter())?;
        let mut scans = self.scans.iter().filter(|_| !mutant!("coordinated-scan-unauthorized"));
        scans.try_for_each(|scan| {
            keys.check_span(Access::Read, scan.span.clone().unwrap_or_default())
        })
    }

    fn memory(&self) -> usize {
        let most = READ_PAGE_BYTES / ROW_BYTES;
        let rows = self.scans.iter().map(|it| if it.limit == 0 { most } else { it.limit as usize });
        (self.keys.len() + rows.sum::<usize>()).min(most) * ROW_BYTES
    }

    fn read_ts(&self) -> u64 {
        self.read_ts
    }

    fn bounds(&self) -> Vec<&[u8]> {
        let scanned = self.scans.iter().flat_map(|scan| bounds_of(scan.span.as_ref()));
        self.keys.iter().map(|key| &key[..]).chain(scanned).collect()
    }

    fn lane(&self) -> Lane {
        match self.scans.is_empty() && self.keys.len() <= POINT_KEYS_MAX {
            true => Lane::Point,
            false => Lane::Coordinator,
        }
    }

    fn spans(&self) -> usize {
        self.scans.len()
    }
}

impl Coordinated for CommitRequest {
    fn keyspace(&self) -> &str {
        &self.keyspace
    }

    /// A conflict tells that a key has changed, and names it. So the reads need a right too.
    fn check(&self, keys: &Keys<'_>) -> Result<(), Need> {
        keys.check_changes(&self.changes)?;
        if mutant!("commit-reads-unauthorized") {
            return Ok(());
        }
        keys.check_reads(Access::Read, self)
    }

    fn memory(&self) -> usize {
        (self.changes.len() + self.read_keys.len() + self.read_spans.len()) * STEP_BYTES
    }

    fn read_ts(&self) -> u64 {
        self.read_ts
    }

    fn bounds(&self) -> Vec<&[u8]> {
        let keys = self.changes.iter().map(|change| &change.key).chain(&self.read_keys);
        let scanned = self.read_spans.iter().flat_map(|span| bounds_of(Some(span)));
        keys.map(|key| &key[..]).chain(scanned).collect()
    }

    fn spans(&self) -> usize {
        self.read_spans.len()
    }
}

impl Coordinated for WaitRequest {
    fn keyspace(&self) -> &str {
        &self.keyspace
    }

    fn check(&self, keys: &Keys<'_>) -> Result<(), Need> {
        if mutant!("wait-unauthorized") {
            return Ok(());
        }
        keys.check(Access::Read, self.read_keys.iter())?;
        self.read_spans.iter().try_for_each(|span| keys.check_span(Access::Read, span.clone()))
    }

    fn memory(&self) -> usize {
        (self.read_keys.len() + self.read_spans.len()) * STEP_BYTES
    }

    fn read_ts(&self) -> u64 {
        self.read_ts
    }

    fn bounds(&self) -> Vec<&[u8]> {
        let scanned = self.read_spans.iter().flat_map(|span| bounds_of(Some(span)));
        self.read_keys.iter().map(|key| &key[..]).chain(scanned).collect()
    }

    fn spans(&self) -> usize {
        self.read_spans.len()
    }
}

impl Coordinated for ApplyRequest {
    fn keyspace(&self) -> &str {
        &self.keyspace
    }

    /// The caller must be allowed to write every key, because even a key that is only read gets a lock.
    fn check(&self, keys: &Keys<'_>) -> Result<(), Need> {
        let tested = self.conditions.iter().map(|condition| &condition.key);
        let read = tested.chain(&self.gets).filter(|_| !mutant!("coordinated-read-unauthorized"));
        keys.check_changes(&self.changes)?;
        let receipt = Some(&self.receipt).filter(|key| !key.is_empty());
        keys.check(Access::Write, read.chain(receipt))
    }

    fn memory(&self) -> usize {
        self.gets.len().min(ONE_SHOT_KEYS_MAX) * GET_BYTES
    }
}

#[cfg(test)]
mod tests {
    use cribwork_proto::cribwork::coordinator::{Change, Condition, Scan};
    use cribwork_proto::cribwork::security::{Grant, Right};

    use super::*;

    /// True if a user who may write `a` and read `b` may make `request`.
    fn allows(request: impl Coordinated) -> bool {
        let grant = |right: Right, start: &'static str, end: &'static str| Grant {
            right: right.into(),
            space: Space::Txn.into(),
            start: start.into(),
            end: end.into(),
        };
        let rights = Rights::of(&[grant(Right::Write, "a", "b"), grant(Right::Read, "b", "c")]);
        request.check(&Keys { rights: &rights, prefix: None }).is_ok()
    }

    fn span(end: &'static str) -> Span {
        Span { start: "a".into(), end: end.into() }
    }

    #[test]
    fn every_key_needs_the_right_to_write() {
        let allowed = [0, 1, 2, 3, 4].map(|foreign| {
            let key = |at| Bytes::from(if at == foreign { "b" } else { "a" });
            allows(ApplyRequest {
                conditions: vec![Condition { key: key(0), test: None }],
                changes: vec![Change { key: key(1), action: None }],
                gets: vec![key(2)],
                receipt: key(3),
                ..Default::default()
            })
        });
        assert_eq!(allowed, [false, false, false, false, true], "a key's right was not checked");
    }

    #[test]
    fn a_read_needs_the_right_to_read_its_keys_and_spans() {
        let allowed = [("b", "c"), ("c", "c"), ("b", "")].map(|(key, end)| {
            let scans = vec![Scan { span: Some(span(end)), ..Default::default() }];
            allows(ReadRequest { keys: vec![key.into()], scans, ..Default::default() })
        });
        assert_eq!(allowed, [true, false, false], "a read's right was not checked");
    }

    #[test]
    fn a_wait_needs_the_right_to_read_and_an_append_to_write_its_log() {
        let waits = [("b", "c"), ("c", "c"), ("b", "d")].map(|(key, end)| {
            let read_keys = vec![key.into()];
            allows(WaitRequest { read_keys, read_spans: vec![span(end)], ..Default::default() })
        });
        assert_eq!(waits, [true, false, false], "a wait's right was not checked");
        let appends = ["a", "b"].map(|log| {
            let changes = vec![Change { key: log.into(), action: Some(Action::Append("".into())) }];
            allows(CommitRequest { changes, ..Default::default() })
        });
        assert_eq!(appends, [true, false], "an append's right was not checked");
    }

    #[test]
    fn a_commit_needs_the_right_to_read_what_it_has_read() {
        let cases = [("a", "b", "c"), ("b", "b", "c"), ("a", "c", "c"), ("a", "b", "d")];
        let allowed = cases.map(|(changed, read, end)| {
            allows(CommitRequest {
                changes: vec![Change { key: changed.into(), action: None }],
                read_keys: vec![read.into()],
                read_spans: vec![span(end)],
                ..Default::default()
            })
        });
        assert_eq!(allowed, [true, false, false, false], "a commit's right was not checked");
    }
}
