//! Fuzzes the decoding of the placement group's rows.

use cribwork_fuzz::{Shape, target};
use cribwork_types::RangeId;

use super::*;
use crate::leader::settings::Settings;

/// Encodes a row as one fuzz input: key length, key, value.
fn joined((key, value): Row) -> Vec<u8> {
    [&[key.len() as u8], &key[..], &value.unwrap_or_default()].concat()
}

/// One valid row of each kind.
fn sample_rows() -> Vec<Row> {
    let info = StoreInfo { id: StoreId(7), address: "a:1".into(), ..StoreInfo::default() };
    let point = ServiceSafePoint { service: "backup".into(), expires_ms: 5, safe_point: 6 };
    let descriptor = RangeDescriptor { id: RangeId(3), ..RangeDescriptor::default() };
    let set = [("replication_factor", "5"), ("repair_after", "90s"), ("of a later build", "on")];
    let set = set.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let merging = MergeRow {
        id: 12,
        state: MergeState::Preparing,
        target: descriptor.clone(),
        source: descriptor.clone(),
    };
    let followed = CursorRow {
        spans: SpanSet::from_iter([KeyRange::new("a", "b")]),
        position: Position::after(Timestamp(9), Timestamp(8), "key".into()),
        generation: 2,
        max_lag_ms: 3,
    };
    vec![
        backups(1, Some(&Chain { location: "/a".to_owned(), ..Chain::default() })),
        keyspace(&Keyspace { id: 7, name: "shop".to_owned(), ..Keyspace::default() }),
        cursor("index", Some(&followed)),
        security(&Policy {
            version: 2,
            tls: 3,
            revoked: vec![Default::default()],
            ..Policy::default()
        }),
        restores(&Restores::default().with(&followed.spans, Timestamp(7))),
        dropped_cursors(&NameFilter::from_bits(vec![1, 2])),
        created_at(Timestamp(2)),
        cluster(3),
        ids(&IdAllocator::new()),
        window(9),
        window_at(9, 6, FeatureLevel::HISTORY).remove(1),
        era(Era { id: 5, previous_end: Timestamp(6), began: Timestamp(7) }),
        safe_point(4),
        swept_ts(Timestamp(3)),
        service(&point),
        store(&info),
        registration(StoreId(7), 99),
        drained(StoreId(7), Some(5)),
        features(FeatureLevel(1)),
        range(&descriptor),
        settings(&set),
        merge(&merging),
    ]
}

#[test]
fn placement_rows() {
    target("placement_rows").seeds(sample_rows().into_iter().map(joined)).run(|bytes| {
        let (length, rest) = bytes.split_first().unwrap_or((&0, &[]));
        let (key, value) = rest.split_at(usize::from(*length).min(rest.len()));
        let mut stored = Stored::default();
        let read = stored.row(key, Bytes::copy_from_slice(value));
        for info in &stored.stores {
            let mut again = Stored::default();
            let (key, value) = store(info);
            again.row(&key, value.expect("a row that is there")).expect("what was written");
            assert_eq!(again.stores, std::slice::from_ref(info));
        }
        for point in &stored.services {
            let (written, encoded) = service(point);
            assert_eq!((&written[..], encoded.as_deref()), (key, Some(value)), "one encoding");
        }
        for (name, row) in &stored.cursors {
            let (key, value) = cursor(name, Some(row));
            let again = read_cursor(&key, value.expect("not a deletion")).expect("just encoded");
            assert_eq!((&again.0, &again.1), (name, row));
        }
        for row in &stored.merges {
            let (written, encoded) = merge(row);
            assert_eq!(
                (&written[..9], encoded.as_deref()),
                (&key[..9], Some(value)),
                "one encoding"
            );
        }
        if key.first() == Some(&SETTINGS) && read.is_ok() {
            let (_, encoded) = settings(&stored.settings);
            assert_eq!(encoded.as_deref(), Some(value), "settings have one encoding");
        }
        if key.first() == Some(&RESTORES) && read.is_ok() {
            let (_, encoded) = restores(&stored.restores);
            assert_eq!(encoded.as_deref(), Some(value), "restores have one encoding");
        }
        // Any stored settings give a valid policy: a value that cannot be parsed counts as unset.
        let policy = Settings::new(stored.settings).policy();
        assert!(matches!(policy.replication_factor.get(), 1 | 3 | 5));
        let kind = key.first().copied().unwrap_or_default();
        Shape::of(&(kind, Shape::decoded(&read, |()| 0)))
    });
}
