//! The rows of the `meta` column family: `kind u8 ++ id u64 BE` -> `version u8, fields`. Rows have no checksums,
//! because RocksDB checksums its blocks and its log. Every kind is an ASCII letter, so all keys lie in
//! [`namespace::placement_span`].

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_engine::EngineSnapshot;
use cribwork_placement::{IdAllocator, StoreState};
use cribwork_proto::cribwork::backups::Chain;
use cribwork_proto::cribwork::keyspaces::Keyspace;
use cribwork_proto::cribwork::security::Policy;
use cribwork_router::{SpanMark, SpanMarks};
use cribwork_rpc::{ServerError, StoreInfo};
use cribwork_types::codec::{Reader, put_bytes};
use cribwork_types::feed::Position;
use cribwork_types::{
    Cf, CodecError, FeatureLevel, KeyRange, RangeDescriptor, RangeId, SpanSet, StoreId, Timestamp,
    namespace,
};
use prost::Message;

use super::cursor_room::NameFilter;
use super::restores::Restores;

#[cfg(test)]
mod fuzz;

const VERSION: u8 = 1;

const CLUSTER: u8 = b'c';
const IDS: u8 = b'i';
const WINDOW: u8 = b't';
const SAFE_POINT: u8 = b'g';
const SERVICE: u8 = b'p';
const STORE: u8 = b's';
const NEWCOMER: u8 = b'n';
const RANGE: u8 = b'r';
const SETTINGS: u8 = b'f';
const MERGE: u8 = b'm';
/// Written only once every store supports this kind of row, according to the [`FeatureLevel`].
const FEATURES: u8 = b'v';
/// Needs [`FeatureLevel::FEED`].
const CURSOR: u8 = b'u';
/// Needs [`FeatureLevel::MIGRATION`].
const BACKUPS: u8 = b'o';
/// Needs [`FeatureLevel::FEED`].
const RECOVERED: u8 = b'h';
/// Needs [`FeatureLevel::SECURITY`].
const SECURITY: u8 = b'a';
/// Needs [`FeatureLevel::RESTORE`].
const CREATED: u8 = b'b';
/// Needs [`FeatureLevel::RESTORE`].
const RESTORES: u8 = b'e';
/// Needs [`FeatureLevel::MIGRATION`].
const KEYSPACE: u8 = b'k';
/// Needs [`FeatureLevel::GROWTH`].
const SWEPT: u8 = b'w';
/// Needs [`FeatureLevel::HISTORY`].
const ERA: u8 = b'y';
/// Needs [`FeatureLevel::HISTORY`].
const WINDOW_WRITTEN: u8 = b'l';
/// Needs [`FeatureLevel::HISTORY`].
const DROPPED_CURSORS: u8 = b'x';
/// Needs [`FeatureLevel::HISTORY`].
const DRAINED: u8 = b'd';

/// A row to write: its key and value. `None` deletes the row.
pub(super) type Row = (Vec<u8>, Option<Bytes>);

fn key(kind: u8, id: u64) -> Vec<u8> {
    let mut key = vec![kind];
    key.extend_from_slice(&id.to_be_bytes());
    key
}

fn number(value: u64) -> Bytes {
    let mut out = BytesMut::with_capacity(9);
    out.put_u8(VERSION);
    out.put_u64(value);
    out.freeze()
}

fn read_number(bytes: Bytes) -> Result<u64, CodecError> {
    let mut reader = Reader::new("placement number", bytes);
    reader.version(VERSION)?;
    let value = reader.u64()?;
    reader.finish()?;
    Ok(value)
}

/// The cluster's id. Its presence marks the tables as initialised.
pub(super) fn cluster(id: u64) -> Row {
    (key(CLUSTER, 0), Some(number(id)))
}

/// Id counters.
pub(super) fn ids(ids: &IdAllocator) -> Row {
    (key(IDS, 0), Some(ids.encode()))
}

/// End of the persisted timestamp window, Unix milliseconds.
pub(super) fn window(upper_ms: u64) -> Row {
    (key(WINDOW, 0), Some(number(upper_ms)))
}

/// The window, and the wall clock at which it is written if the feature `level` has that row.
pub(super) fn window_at(upper_ms: u64, wall_ms: u64, level: FeatureLevel) -> Vec<Row> {
    let mut rows = vec![window(upper_ms)];
    if level >= FeatureLevel::HISTORY {
        rows.push((key(WINDOW_WRITTEN, 0), Some(number(wall_ms))));
    }
    rows
}

/// The time for which one placement leader has issued timestamps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Era {
    /// Random, and not zero.
    pub(super) id: u64,
    /// No timestamp of an earlier era is above this one.
    pub(super) previous_end: Timestamp,
    /// No timestamp of this era is below this one.
    pub(super) began: Timestamp,
}

/// An era.
pub(super) fn era(era: Era) -> Row {
    let mut out = BytesMut::with_capacity(17);
    out.put_u8(VERSION);
    out.put_u64(era.id);
    out.put_u64(era.previous_end.get());
    (key(ERA, era.began.get()), Some(out.freeze()))
}

/// Deletes an era.
pub(super) fn delete_era(era: Era) -> Row {
    (key(ERA, era.began.get()), None)
}

fn read_era(began: Timestamp, bytes: Bytes) -> Result<Era, CodecError> {
    let mut reader = Reader::new("era row", bytes);
    reader.version(VERSION)?;
    let id = reader.u64()?;
    let previous_end = Timestamp(reader.u64()?);
    reader.finish()?;
    Ok(Era { id, previous_end, began })
}

/// The feature level that all stores support.
pub(super) fn features(level: FeatureLevel) -> Row {
    (key(FEATURES, 0), Some(number(u64::from(level.0))))
}

/// The GC safe point.
pub(super) fn safe_point(ts: u64) -> Row {
    (key(SAFE_POINT, 0), Some(number(ts)))
}

/// The GC safe point at which no range holds garbage.
pub(super) fn swept_ts(ts: Timestamp) -> Row {
    (key(SWEPT, 0), Some(number(ts.get())))
}

/// A timestamp between those from before the last loss-of-quorum recovery and those after it.
pub(super) fn recovered_at(ts: Timestamp) -> Row {
    (key(RECOVERED, 0), Some(number(ts.get())))
}

/// A timestamp at or below all that the cluster has issued.
pub(super) fn created_at(ts: Timestamp) -> Row {
    (key(CREATED, 0), Some(number(ts.get())))
}

/// When keys were restored from another cluster.
pub(super) fn restores(restores: &Restores) -> Row {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    for mark in &restores.0 {
        out.put_u64(mark.ts.get());
        put_bytes(&mut out, &mark.span.start);
        put_bytes(&mut out, &mark.span.end);
    }
    (key(RESTORES, 0), Some(out.freeze()))
}

fn read_restores(bytes: Bytes) -> Result<Restores, CodecError> {
    let mut reader = Reader::new("restores row", bytes);
    reader.version(VERSION)?;
    let mut marks = Vec::new();
    while reader.remaining() > 0 {
        let ts = Timestamp(reader.u64()?);
        let span = KeyRange { start: reader.bytes()?, end: reader.bytes()? };
        marks.push(SpanMark { span, ts });
    }
    Ok(SpanMarks(marks))
}

/// The process instance that registered a store. It distinguishes a retried request from a node that has lost its data.
pub(super) fn registration(store: StoreId, instance: u64) -> Row {
    (key(NEWCOMER, store.get()), Some(number(instance)))
}

/// Deletes the record of the process that registered a store.
pub(super) fn delete_registration(store: StoreId) -> Row {
    (key(NEWCOMER, store.get()), None)
}

/// When a store was drained, in Unix milliseconds, or the deletion of that row.
pub(super) fn drained(store: StoreId, at_ms: Option<u64>) -> Row {
    (key(DRAINED, store.get()), at_ms.map(number))
}

/// Deletes a store's tombstone.
pub(super) fn delete_store(store: StoreId) -> Row {
    (key(STORE, store.get()), None)
}

/// The names of the cursors that were dropped to make room.
pub(super) fn dropped_cursors(names: &NameFilter) -> Row {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    put_bytes(&mut out, names.bits());
    (key(DROPPED_CURSORS, 0), Some(out.freeze()))
}

fn read_dropped_cursors(bytes: Bytes) -> Result<NameFilter, CodecError> {
    let mut reader = Reader::new("dropped cursors", bytes);
    reader.version(VERSION)?;
    let names = NameFilter::from_bits(reader.bytes()?.to_vec());
    reader.finish()?;
    Ok(names)
}

/// The security policy, in protobuf.
pub(super) fn security(policy: &Policy) -> Row {
    (key(SECURITY, 0), Some(message(policy)))
}

/// The record of a chain of backups, in protobuf, or its deletion.
pub(super) fn backups(id: u64, chain: Option<&Chain>) -> Row {
    (key(BACKUPS, id), chain.map(message))
}

fn message(value: &impl Message) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    put_bytes(&mut out, &value.encode_to_vec());
    out.freeze()
}

fn read_message<M: Message + Default>(what: &'static str, bytes: Bytes) -> Result<M, CodecError> {
    let mut reader = Reader::new(what, bytes);
    reader.version(VERSION)?;
    let value = M::decode(reader.bytes()?).map_err(|_| reader.malformed("not protobuf"))?;
    reader.finish()?;
    Ok(value)
}

/// A keyspace, in protobuf.
pub(super) fn keyspace(keyspace: &Keyspace) -> Row {
    (key(KEYSPACE, keyspace.id.into()), Some(message(keyspace)))
}

/// A range's descriptor.
pub(super) fn range(descriptor: &RangeDescriptor) -> Row {
    (key(RANGE, descriptor.id.get()), Some(descriptor.encode()))
}

/// A store's registration.
pub(super) fn store(info: &StoreInfo) -> Row {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    put_bytes(&mut out, info.address.as_bytes());
    put_bytes(&mut out, info.http.as_bytes());
    put_bytes(&mut out, info.zone.as_bytes());
    put_bytes(&mut out, info.state.name().as_bytes());
    (key(STORE, info.id.get()), Some(out.freeze()))
}

/// The persistent state of a merge in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MergeRow {
    /// The merge's id. It is taken from the range id counter and used for nothing else.
    pub(super) id: u64,
    pub(super) state: MergeState,
    /// The left range, when the merge was planned.
    pub(super) target: RangeDescriptor,
    /// The right range, when the merge was planned.
    pub(super) source: RangeDescriptor,
}

/// The state of a merge. The only transitions are from `Preparing` to one of the other two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MergeState {
    /// Both ranges are being prepared.
    Preparing,
    /// The merge will commit.
    Decided,
    /// The merge will roll back.
    Abandoned,
}

/// A merge.
pub(super) fn merge(row: &MergeRow) -> Row {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    out.put_u8(match row.state {
        MergeState::Preparing => 1,
        MergeState::Decided => 2,
        MergeState::Abandoned => 3,
    });
    put_bytes(&mut out, &row.target.encode());
    put_bytes(&mut out, &row.source.encode());
    (key(MERGE, row.id), Some(out.freeze()))
}

/// Deletes a finished merge.
pub(super) fn delete_merge(id: u64) -> Row {
    (key(MERGE, id), None)
}

/// Deletes a range's descriptor.
pub(super) fn delete_range(id: RangeId) -> Row {
    (key(RANGE, id.get()), None)
}

fn read_merge(id: u64, bytes: Bytes) -> Result<MergeRow, CodecError> {
    let mut reader = Reader::new("merge row", bytes);
    reader.version(VERSION)?;
    let state = match reader.u8()? {
        1 => MergeState::Preparing,
        2 => MergeState::Decided,
        3 => MergeState::Abandoned,
        _ => return Err(reader.malformed("unknown merge state")),
    };
    let target = RangeDescriptor::decode(reader.bytes()?)?;
    let source = RangeDescriptor::decode(reader.bytes()?)?;
    reader.finish()?;
    Ok(MergeRow { id, state, target, source })
}

/// The cluster settings, with names and values as text.
pub(super) fn settings(set: &BTreeMap<String, String>) -> Row {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    out.put_u32(set.len() as u32);
    for (name, value) in set {
        put_bytes(&mut out, name.as_bytes());
        put_bytes(&mut out, value.as_bytes());
    }
    (key(SETTINGS, 0), Some(out.freeze()))
}

fn read_settings(bytes: Bytes) -> Result<BTreeMap<String, String>, CodecError> {
    let mut reader = Reader::new("cluster settings", bytes);
    reader.version(VERSION)?;
    let mut set = BTreeMap::new();
    for _ in 0..reader.u32()? {
        let (name, value) = (text(&mut reader)?, text(&mut reader)?);
        if set.last_key_value().is_some_and(|(last, _)| *last >= name) {
            return Err(reader.malformed("settings out of order"));
        }
        set.insert(name, value);
    }
    reader.finish()?;
    Ok(set)
}

/// A service safe point. The cluster's GC safe point cannot pass it until it expires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ServiceSafePoint {
    pub(super) service: Bytes,
    /// Unix milliseconds.
    pub(super) expires_ms: u64,
    pub(super) safe_point: u64,
}

fn service_key(service: &[u8]) -> Vec<u8> {
    [&[SERVICE], service].concat()
}

/// Deletes a service safe point.
pub(super) fn delete_service(service: &[u8]) -> Row {
    (service_key(service), None)
}

/// A service's safe point.
pub(super) fn service(point: &ServiceSafePoint) -> Row {
    let mut out = BytesMut::with_capacity(17);
    out.put_u8(VERSION);
    out.put_u64(point.expires_ms);
    out.put_u64(point.safe_point);
    (service_key(&point.service), Some(out.freeze()))
}

fn read_service(key: &[u8], bytes: Bytes) -> Result<ServiceSafePoint, CodecError> {
    let mut reader = Reader::new("service safe point", bytes);
    reader.version(VERSION)?;
    let (expires_ms, safe_point) = (reader.u64()?, reader.u64()?);
    reader.finish()?;
    Ok(ServiceSafePoint { service: Bytes::copy_from_slice(&key[1..]), expires_ms, safe_point })
}

/// A named cursor of the change feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CursorRow {
    /// User keys.
    pub(super) spans: SpanSet,
    pub(super) position: Position,
    pub(super) generation: u64,
    pub(super) max_lag_ms: u64,
}

/// A cursor, or its deletion.
pub(super) fn cursor(name: &str, row: Option<&CursorRow>) -> Row {
    let encode = |row: &CursorRow| {
        let mut out = BytesMut::new();
        out.put_u8(VERSION);
        let (start_ts, key) = row.position.within.clone().unwrap_or_default();
        for number in [row.generation, row.max_lag_ms, row.position.ts.get(), start_ts.get()] {
            out.put_u64(number);
        }
        put_bytes(&mut out, &key);
        for span in row.spans.spans() {
            put_bytes(&mut out, &span.start);
            put_bytes(&mut out, &span.end);
        }
        out.freeze()
    };
    ([&[CURSOR], name.as_bytes()].concat(), row.map(encode))
}

fn read_cursor(key: &[u8], bytes: Bytes) -> Result<(String, CursorRow), CodecError> {
    let mut reader = Reader::new("cursor row", bytes);
    reader.version(VERSION)?;
    let name = String::from_utf8(key[1..].to_vec()).map_err(|_| reader.malformed("not UTF-8"))?;
    let (generation, max_lag_ms, ts) = (reader.u64()?, reader.u64()?, Timestamp(reader.u64()?));
    let within = Some((Timestamp(reader.u64()?), reader.bytes()?));
    let position = Position { ts, within: within.filter(|it| it.0 != Timestamp::ZERO) };
    let mut spans = Vec::new();
    while reader.remaining() > 0 {
        spans.push(KeyRange { start: reader.bytes()?, end: reader.bytes()? });
    }
    Ok((name, CursorRow { spans: spans.into_iter().collect(), position, generation, max_lag_ms }))
}

fn text(reader: &mut Reader) -> Result<String, CodecError> {
    String::from_utf8(reader.bytes()?.to_vec()).map_err(|_| reader.malformed("not UTF-8"))
}

fn read_store(id: u64, bytes: Bytes) -> Result<StoreInfo, CodecError> {
    let mut reader = Reader::new("store row", bytes);
    reader.version(VERSION)?;
    let (address, http) = (text(&mut reader)?, text(&mut reader)?);
    let (zone, state) = (text(&mut reader)?, text(&mut reader)?);
    reader.finish()?;
    Ok(StoreInfo { id: StoreId(id), address, http, zone, state: StoreInfo::state_named(&state) })
}

/// The decoded contents of all rows.
#[derive(Debug, Default)]
pub(super) struct Stored {
    pub(super) cluster: Option<u64>,
    pub(super) ids: Option<IdAllocator>,
    pub(super) window_ms: Option<u64>,
    /// The wall clock at which that window was written.
    pub(super) window_written_ms: Option<u64>,
    /// Oldest first.
    pub(super) eras: Vec<Era>,
    pub(super) safe_point: u64,
    pub(super) swept_ts: Timestamp,
    pub(super) services: Vec<ServiceSafePoint>,
    pub(super) cursors: BTreeMap<String, CursorRow>,
    pub(super) dropped_cursors: NameFilter,
    pub(super) backups: BTreeMap<u64, Chain>,
    pub(super) recovered_at: u64,
    pub(super) created_at: Timestamp,
    pub(super) restores: Restores,
    pub(super) security: Policy,
    pub(super) stores: Vec<StoreInfo>,
    /// By id.
    pub(super) keyspaces: Vec<Keyspace>,
    /// The process instance that registered each store.
    pub(super) registered_by: BTreeMap<StoreId, u64>,
    drained_ms: BTreeMap<StoreId, u64>,
    pub(super) ranges: Vec<RangeDescriptor>,
    /// Merges in progress.
    pub(super) merges: Vec<MergeRow>,
    /// The feature level that all stores support.
    pub(super) features: FeatureLevel,
    /// The explicitly set cluster settings, by name.
    pub(super) settings: BTreeMap<String, String>,
}

impl Stored {
    /// Reads all rows of a snapshot.
    pub(super) fn load(snapshot: &dyn EngineSnapshot) -> Result<Self, ServerError> {
        let mut stored = Stored::default();
        let mut cursor = snapshot.cursor(Cf::Meta, &namespace::placement_span());
        let mut found = cursor.seek_to_first()?;
        while found {
            stored.row(cursor.key(), Bytes::copy_from_slice(cursor.value()))?;
            found = cursor.next()?;
        }
        Ok(stored)
    }

    /// When each drained store was drained, in Unix milliseconds. A drain without a row begins at `now_ms`.
    pub(super) fn drains(&self, now_ms: u64) -> BTreeMap<StoreId, u64> {
        let drained = self.stores.iter().filter(|it| it.state == StoreState::Draining);
        drained.map(|it| (it.id, self.drained_ms.get(&it.id).copied().unwrap_or(now_ms))).collect()
    }

    /// Decodes one row and adds it.
    pub(super) fn row(&mut self, key: &[u8], value: Bytes) -> Result<(), CodecError> {
        const WHAT: &str = "placement row";
        let kind = *key.first().ok_or(CodecError::Truncated { what: WHAT })?;
        if kind == CURSOR {
            self.cursors.extend([read_cursor(key, value)?]);
            return Ok(());
        }
        if kind == SERVICE {
            self.services.push(read_service(key, value)?);
            return Ok(());
        }
        let id = key.get(1..9).ok_or(CodecError::Truncated { what: WHAT })?;
        let id = id.iter().fold(0, |id, byte| id << 8 | u64::from(*byte));
        match kind {
            CLUSTER => self.cluster = Some(read_number(value)?),
            IDS => self.ids = Some(IdAllocator::decode(value)?),
            RECOVERED => self.recovered_at = read_number(value)?,
            CREATED => self.created_at = Timestamp(read_number(value)?),
            RESTORES => self.restores = read_restores(value)?,
            SECURITY => self.security = read_message("security policy", value)?,
            BACKUPS => drop(self.backups.insert(id, read_message("backups row", value)?)),
            WINDOW => self.window_ms = Some(read_number(value)?),
            WINDOW_WRITTEN => self.window_written_ms = Some(read_number(value)?),
            DROPPED_CURSORS => self.dropped_cursors = read_dropped_cursors(value)?,
            ERA => self.eras.push(read_era(Timestamp(id), value)?),
            FEATURES => {
                let level = u32::try_from(read_number(value)?);
                let why = "invalid feature level";
                let level = level.map_err(|_| CodecError::Malformed { what: WHAT, why })?;
                self.features = FeatureLevel(level);
            }
            SAFE_POINT => self.safe_point = read_number(value)?,
            SWEPT => self.swept_ts = Timestamp(read_number(value)?),
            NEWCOMER => drop(self.registered_by.insert(StoreId(id), read_number(value)?)),
            DRAINED => drop(self.drained_ms.insert(StoreId(id), read_number(value)?)),
            KEYSPACE => self.keyspaces.push(read_message("keyspace row", value)?),
            STORE => self.stores.push(read_store(id, value)?),
            SETTINGS => self.settings = read_settings(value)?,
            RANGE => self.ranges.push(RangeDescriptor::decode(value)?),
            MERGE => self.merges.push(read_merge(id, value)?),
            _ => return Err(CodecError::Malformed { what: WHAT, why: "unknown kind" }),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_round_trip() {
        let info = StoreInfo {
            id: StoreId(7),
            address: "a:1".into(),
            http: "a:2".into(),
            zone: "z".into(),
            state: StoreState::Draining,
        };
        let point = ServiceSafePoint {
            service: Bytes::from_static(b"backup"),
            expires_ms: 5,
            safe_point: 6,
        };
        let mut stored = Stored::default();
        let registration = registration(StoreId(7), 99);
        let merging = MergeRow {
            id: 12,
            state: MergeState::Decided,
            target: RangeDescriptor { id: RangeId(3), ..RangeDescriptor::default() },
            source: RangeDescriptor { id: RangeId(4), ..RangeDescriptor::default() },
        };
        assert_eq!(delete_merge(12), (merge(&merging).0, None), "of the same row");
        let set = BTreeMap::from([("repair_after".to_owned(), "10s".to_owned())]);
        let rows = [
            store(&info),
            window(9),
            cluster(3),
            safe_point(4),
            service(&point),
            registration,
            settings(&set),
            merge(&merging),
            features(FeatureLevel(8)),
        ];
        for (key, value) in rows {
            stored.row(&key, value.unwrap()).unwrap();
        }
        assert_eq!((&stored.settings, stored.features), (&set, FeatureLevel(8)));
        assert_eq!(stored.merges, [merging]);
        assert_eq!(stored.registered_by, BTreeMap::from([(StoreId(7), 99)]));
        assert_eq!(delete_service(b"backup"), (service(&point).0, None), "of the same row");
        assert_eq!((stored.stores, stored.services), (vec![info], vec![point]));
        assert_eq!((stored.window_ms, stored.cluster, stored.safe_point), (Some(9), Some(3), 4));
        assert!(Stored::default().row(b"?", Bytes::new()).is_err());
    }
    #[test]
    fn settings_come_in_order_and_once() {
        let read = |names: [&str; 2]| {
            let mut out = BytesMut::new();
            out.put_u8(VERSION);
            out.put_u32(2);
            for name in names {
                put_bytes(&mut out, name.as_bytes());
                put_bytes(&mut out, b"1");
            }
            read_settings(out.freeze())
        };
        assert!(read(["a", "b"]).is_ok());
        assert!(read(["b", "a"]).is_err() && read(["a", "a"]).is_err());
    }
}
