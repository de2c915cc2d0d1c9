//! Tests of summaries without RocksDB.

use std::sync::Arc;

use cribwork_types::{Cf, KeyRange, SpanSet, SplitMix64, Timestamp, key};

use super::cache::SummaryCache;
use super::codec::{self, FILE_PARTS_MAX, SUMMARY_BYTES_MAX};
use super::part::{PartsBuilder, Summary};
use super::search::Finder;
use super::{Search, Sought};

fn put_at(number: u64, ts: u64) -> Vec<u8> {
    key::encode_versioned(format!("k{number:08}").as_bytes(), Timestamp(ts))
}

fn builder_of(keys: impl IntoIterator<Item = Vec<u8>>) -> PartsBuilder {
    let mut builder = PartsBuilder::new(Cf::Write, FILE_PARTS_MAX);
    keys.into_iter().for_each(|key| builder.add(&key, b"\x01P"));
    builder
}

fn file_of(keys: impl IntoIterator<Item = Vec<u8>>) -> Arc<Summary> {
    Arc::new(codec::decode(&codec::encode(&mut builder_of(keys))).unwrap())
}

#[test]
fn a_summary_is_bounded_for_any_keys_and_decodes_to_its_parts() {
    let mut random = SplitMix64::new(1);
    for (rows, words) in [(0, 0), (1, 0), (100, 0), (20_000, 0), (2000, 5), (300, 400)] {
        let mut builder = builder_of((0..rows).map(|number: u64| {
            let tail = (0..words).flat_map(|_| random.next_u64().to_be_bytes());
            let name: Vec<u8> = (number / 2).to_be_bytes().into_iter().chain(tail).collect();
            key::encode_versioned(&name, Timestamp(u64::MAX - number))
        }));
        let encoded = codec::encode(&mut builder);
        assert!(encoded.len() <= SUMMARY_BYTES_MAX, "{}", encoded.len());
        let parts = codec::decode(&encoded).unwrap().parts;
        assert!(parts == builder.parts() && parts.len() <= FILE_PARTS_MAX);
        assert_eq!(parts.iter().map(|part| part.size.rows).sum::<u64>(), rows);
        assert_eq!(codec::decode(&encoded[..encoded.len() - 1]), None);
    }
}

#[test]
fn stored_summaries_keep_their_meaning() {
    let mut builder = PartsBuilder::new(Cf::Raw, FILE_PARTS_MAX);
    builder.add(b"ab", b"\x10v");
    builder.add(b"ac", b"\x11\0\0\0\0\0\0\x01\x02");
    let stored = b"\x0B\0\x02ab\x02\0\0\0\0\0\x04\x01\0\x01\x01c\x02\0\0\0\x82\x02\0\0\x0B\x01\0";
    assert_eq!(codec::encode(&mut builder), stored);
}

#[test]
fn deadlines_are_stored_apart_and_only_if_there_are_any() {
    let mut builder = builder_of([put_at(1, 10)]);
    assert_eq!(codec::encode_deadlines(builder.parts()), b"");
    builder.add(&put_at(2, 10), b"\x01P\x08\0\0\0\0\0\0\x01\x02");
    let mut parts = codec::decode(&codec::encode(&mut builder)).unwrap().parts;
    assert!(parts.iter().all(|part| part.deadlines.is_none()));
    assert_eq!(codec::encode_deadlines(builder.parts()), b"\0\x82\x02\0");
    codec::decode_deadlines(b"\0\x82\x02\0", &mut parts);
    assert_eq!(parts, builder.parts(), "a table file lost its deadlines");
}

#[test]
fn a_part_that_cannot_be_read_is_found_whole() {
    let changed = || (0..1000).map(|number| put_at(number * 50, 20));
    let files = [file_of(changed()), file_of((0..50_000).map(|number| put_at(number, 10)))];
    let search = Search { sought: Sought::Commits, after: 10, up_to: 20 };
    let mut reads = 0;
    let found = Finder::new(Cf::Write, &KeyRange::all(), search, &files).finish(|_, _, _| {
        reads += 1;
        false
    });
    let spans = SpanSet::from_iter(found.spans);
    assert!(reads > 0 && found.resume.is_none());
    assert!(changed().all(|key| spans.contains(&key)), "a search lost the rows of a deleted file");
}

#[test]
fn versions_in_two_files_are_garbage_whichever_is_above() {
    let [old, new] = [10, 20].map(|ts| file_of([put_at(7, ts)]));
    let other = file_of([put_at(8, 20)]);
    let find = |files: &[Arc<Summary>], after, up_to| {
        let search = Search { sought: Sought::Garbage, after, up_to };
        let found = Finder::new(Cf::Write, &KeyRange::all(), search, files).finish(|_, _, _| false);
        (SpanSet::from_iter(found.spans).contains(&put_at(7, 10)), found.next)
    };
    for files in [[new.clone(), old.clone()], [old.clone(), new]] {
        assert_eq!(find(&files, 19, 20), (true, None), "a search missed garbage across files");
        assert_eq!(find(&files, 0, 19), (false, Some(20)));
        assert_eq!(find(&files, 20, 30), (false, None));
    }
    assert_eq!(find(&[other, old], 0, 15), (false, None));
}

#[test]
fn the_cache_keeps_the_files_in_use_within_its_limit() {
    let (mut cache, file) = (SummaryCache::default(), file_of((0..100).map(|at| put_at(at, 1))));
    cache.set_limit(1 << 20);
    for number in 0..1000 {
        cache.insert(number, file.clone());
        assert!(cache.get(0).is_some());
    }
    let bytes: usize = file.parts.iter().map(|part| part.memory_bytes()).sum();
    let held = (Arc::strong_count(&file) - 1) * bytes;
    assert!((1 << 18..=1 << 20).contains(&held), "{held}");
}
