//! Fuzzes the decoders of manifests and rows.

use std::io::Read;

use bytes::Bytes;
use cribwork_fuzz::{Shape, target};
use lz4_flex::frame::FrameDecoder;

use super::manifest::seal;
use super::{Manifest, ManifestError, names, rows};

const MANIFEST: &[u8] = include_bytes!("../../testdata/format-1/chain/0000000001.json");
const RAW_ROWS: &[u8] =
    include_bytes!("../../testdata/format-1/data/262144000-00000001/000001.crib");

#[test]
fn backup_manifest() {
    let words = ["../", "/", "null", "\"\"", "18446744073709551615"];
    target("backup_manifest").seed(MANIFEST).words(words).repair(seal).run(|bytes| {
        let decoded = Manifest::decode(bytes, 1);
        if let Ok(manifest) = &decoded {
            assert_eq!(Manifest::decode(&manifest.encode(), 1).as_ref(), Ok(manifest));
            assert!(manifest.files().all(|file| names::run_of(&file.name) == Some(&manifest.run)));
            assert!(manifest.raw_rows() <= manifest.files().map(|file| file.rows).sum());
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
