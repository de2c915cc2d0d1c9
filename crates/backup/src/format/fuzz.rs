//! Fuzzes the decoders of manifests, rows and changes.

use std::io::Read;

use bytes::Bytes;
use cribwork_fuzz::{Shape, target};
use lz4_flex::frame::FrameDecoder;

use super::manifest::seal;
use super::{Manifest, ManifestError, changes, names, rows};

const MANIFEST: &[u8] = include_bytes!("../../testdata/format-1/chain/0000000001.json");
const RAW_ROWS: &[u8] =
    include_bytes!("../../testdata/format-1/data/262144000-00000001/000001.crib");
const INCREMENT: &[u8] = include_bytes!("../../testdata/format-2/chain/0000000003.json");
const CHANGES: &[u8] = include_bytes!("../../testdata/format-2/data/120-00000002/000001.crib");

#[test]
fn backup_manifest() {
    fuzz_manifest("backup_manifest", MANIFEST, 1);
}

#[test]
fn backup_increment() {
    fuzz_manifest("backup_increment", INCREMENT, 3);
}

fn fuzz_manifest(name: &'static str, seed: &'static [u8], number: u64) {
    let words = ["../", "/", "null", "\"\"", "18446744073709551615"];
    target(name).seed(seed).words(words).repair(seal).run(|bytes| {
        let decoded = Manifest::decode(bytes, number);
        if let Ok(manifest) = &decoded {
            assert_eq!(Manifest::decode(&manifest.encode(), number).as_ref(), Ok(manifest));
            assert!(manifest.files().all(|file| names::run_of(&file.name) == Some(&manifest.run)));
            assert!(manifest.txn_digest().rows <= manifest.txn_rows());
            assert!(manifest.full_number() <= number && manifest.bounds().from <= manifest.ts());
        }
        // The rest of a message has positions and names.
        Shape::of(&decoded.map(|it| it.parts.len()).map_err(|error| match error {
            ManifestError::NewerFormat(_) => String::new(),
            ManifestError::Damaged(why) => why.chars().take(12).collect(),
        }))
    });
}

#[test]
fn backup_rows() {
    let mut seed = Vec::new();
    FrameDecoder::new(RAW_ROWS).read_to_end(&mut seed).unwrap();
    target("backup_rows").seed(seed).run(|bytes| {
        let parsed = rows::parse(Bytes::copy_from_slice(bytes));
        if let Ok(rows) = &parsed {
            assert!(rows.is_sorted_by(|a, b| a.key < b.key));
            assert!(rows.iter().map(rows::Row::bytes).sum::<u64>() < bytes.len() as u64);
        }
        Shape::decoded(&parsed, Vec::len)
    });
}

#[test]
fn backup_changes() {
    let mut seed = Vec::new();
    FrameDecoder::new(CHANGES).read_to_end(&mut seed).unwrap();
    target("backup_changes").seed(seed).run(|bytes| {
        let parsed = changes::parse(Bytes::copy_from_slice(bytes));
        if let Ok(versions) = &parsed {
            assert_eq!(changes::serialize(versions), bytes);
        }
        Shape::decoded(&parsed, Vec::len)
    });
}
