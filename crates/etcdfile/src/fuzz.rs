//! Fuzzes the reading of files.

use cribwork_fuzz::{Shape, target};

use crate::FileError;
use crate::schema::CHECKSUM_BYTES;
use crate::tests::{read, sample};

fn check(bytes: &[u8]) -> Shape {
    match read(bytes) {
        Ok((contents, pairs)) => {
            assert!(pairs.is_sorted_by(|one, other| one.key < other.key));
            for it in &pairs {
                assert!([1, it.create_revision, it.mod_revision, contents.revision].is_sorted());
                assert!(
                    it.version > 0 && (it.lease == 0 || contents.leases.contains_key(&it.lease))
                );
            }
            Shape::of(&(pairs.len(), contents.leases.len()))
        }
        Err(FileError::Read(error)) => panic!("a read left the file: {error}"),
        Err(error) => Shape::of(&error.to_string().replace(char::is_numeric, "")),
    }
}

/// A file without a checksum, so that changes reach the pages.
fn database(value_bytes: usize) -> Vec<u8> {
    let file = sample(value_bytes);
    file[..file.len() - CHECKSUM_BYTES].to_vec()
}

#[test]
fn etcd_files() {
    target("etcd_files")
        .seeds([sample(1), database(1), database(1100)])
        .length_max(16 << 10)
        .run(check);
}

/// Most of a file is padding, and an insertion moves all pages. So here each three bytes of the input overwrite one
/// byte near the file's headers and rows.
#[test]
fn etcd_file_pages() {
    let file = database(1100);
    let is_used = |at: &usize| file[at - 8..=*at].iter().any(|byte| ![0, b'V'].contains(byte));
    let places = Vec::from_iter((3 * 512..file.len()).filter(is_used));
    let seeds = (0..places.len()).map(|at| [(at >> 8) as u8, at as u8, 0]);
    target("etcd_file_pages").seeds(seeds).length_max(24).memory_unbounded().run(|edits| {
        let mut file = file.clone();
        for &[high, low, byte] in edits.as_chunks().0 {
            file[places[usize::from(u16::from_be_bytes([high, low])) % places.len()]] = byte;
        }
        check(&file)
    });
}
