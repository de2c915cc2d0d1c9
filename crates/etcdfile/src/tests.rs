//! Files that this crate writes and reads. `tests/clients/etcd/test_snapshots.py` exchanges files with etcd.

use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;

use cribwork_proto::cribwork::namespaces::{Account, AccountRole, Accounts, KeyPermission, Pair};
use cribwork_proto::etcd::mvccpb::KeyValue;

use crate::bolt::Builder;
use crate::schema::CHECKSUM_BYTES;
use crate::{Contents, Entry, FileError, Index, SnapshotFile};

fn accounts() -> Accounts {
    let (password, roles) = ("$2a$hash".into(), vec!["r".into()]);
    let users = vec![Account { name: "u".into(), password, roles, ..Account::default() }];
    let permissions = vec![KeyPermission { kind: 1, key: "a".into(), range_end: "b".into() }];
    let roles = vec![AccountRole { name: "r".into(), permissions }];
    Accounts { version: 4, enabled: true, users, roles, ..Accounts::default() }
}

/// A snapshot at revision 9 with small pages. `a` is overwritten, `b` is deleted, and `c` has lost its lease.
pub(crate) fn sample(value_bytes: usize) -> Vec<u8> {
    let mut index = Index::new(9, accounts(), Path::new("unused"));
    index.page_bytes = 512;
    for (key, mod_revision, version, lease) in
        [("a", 5, 2, -7), ("a", 2, 1, 0), ("b", 2, 1, 0), ("b", 4, 0, 0), ("c", 2, 1, 8)]
    {
        let (key, value) = (key.into(), vec![b'V'; value_bytes].into());
        let pair = KeyValue { key, value, create_revision: 2, mod_revision, version, lease };
        index.add(&Entry { pair, missing: None }).unwrap();
    }
    index.add_lease(-7, 60);
    index.add_lease(3, 90);
    let mut encoder = index.finish().unwrap();
    let (size, batch) = (encoder.size(), encoder.next_batch().unwrap());
    let (first, (rest, checksum)) = (encoder.encode(batch), encoder.finish().unwrap());
    assert_eq!((first.len() + rest.len()) as u64, size);
    [&first[..], &rest[..], &checksum[..]].concat()
}

/// Panics if a file fails after its check, when an import would have begun.
pub(crate) fn read(bytes: &[u8]) -> Result<(Contents, Vec<Pair>), FileError> {
    let file = SnapshotFile::open(bytes.to_vec(), Path::new("unused"), &drop)?;
    let pairs = file.keys().unwrap().map(|key| file.pair(&key.unwrap()).unwrap()).collect();
    Ok((file.contents, pairs))
}

#[test]
fn a_file_gives_the_last_version_of_each_key() {
    let (contents, pairs) = read(&sample(3000)).unwrap();
    let found = pairs.iter().map(|it| (it.key[0], it.mod_revision, it.lease, it.lease_ttl));
    assert_eq!(Vec::from_iter(found), [(b'a', 5, -7, 60), (b'c', 2, 0, 0)]);
    assert_eq!((contents.revision, contents.has_checksum), (9, true));
    assert_eq!(Vec::from_iter(contents.leases), [(-7, 60), (3, 90)]);
    assert_eq!(contents.accounts, accounts());
}

#[test]
fn a_snapshot_with_any_changed_byte_is_refused() {
    let file = sample(10);
    for at in 0..file.len() {
        let mut changed = file.clone();
        changed[at] ^= 1;
        assert!(read(&changed).is_err(), "a damaged snapshot was accepted: byte {at}");
    }
}

#[test]
fn a_truncated_file_is_refused_unless_it_is_the_whole_database() {
    let file = sample(10);
    for length in 0..file.len() {
        match read(&file[..length]) {
            Ok((it, _)) => {
                assert_eq!((length + CHECKSUM_BYTES, it.has_checksum), (file.len(), false))
            }
            Err(FileError::Foreign(_)) => assert!(length < 20),
            Err(error) => {
                assert!(matches!(error, FileError::Truncated { .. }), "{length}: {error}")
            }
        }
    }
}

#[test]
fn the_database_of_another_program_is_foreign() {
    let mut builder = Builder::new(4096);
    builder.end_bucket("logs");
    let error = read(&[builder.finish().first_pages(), builder.output].concat()).unwrap_err();
    assert!(error.to_string().ends_with("without etcd's buckets"), "{error}");
}

#[test]
fn a_change_after_the_check_is_noticed() {
    let (bytes, mut stored) = (sample(10), tempfile::tempfile().unwrap());
    stored.write_all(&bytes).unwrap();
    let file = SnapshotFile::open(stored.try_clone().unwrap(), Path::new("unused"), &drop).unwrap();
    let last_value = bytes.windows(10).rposition(|it| it == [b'V'; 10]).unwrap();
    stored.write_all_at(b"W", last_value as u64).unwrap();
    let first = file.keys().unwrap().next().unwrap().unwrap();
    assert!(matches!(file.pair(&first), Err(FileError::Damaged(_))));
}
