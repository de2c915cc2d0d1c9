//! Encrypted backups, written with a public key alone.

use cribwork_client::Client;
use cribwork_types::CodedError;

use super::increments::{sample, text_at};
use super::interruptions::{create, get, restore, setup, write};
use super::*;

/// A recipient and its identity.
pub(super) fn key_pair() -> (String, String) {
    let NewKey { recipient, identity } = NewKey::generate(false);
    (recipient, identity)
}

pub(super) fn with_recipient(repository: &Repository, recipient: &str) -> Repository {
    let mut keys = Keys::default();
    keys.add_recipients(recipient).unwrap();
    repository.clone().with_keys(keys)
}

pub(super) fn with_identity(repository: &Repository, identity: &str) -> Repository {
    let mut keys = Keys::default();
    keys.add_identities(identity).unwrap();
    repository.clone().with_keys(keys)
}

async fn file_names(repository: &Repository) -> Vec<String> {
    let files = [repository.list(names::CHAIN).await, repository.list(names::DATA).await];
    files.into_iter().flat_map(Result::unwrap).map(|file| file.name).collect()
}

async fn create_of(
    repository: &Repository,
    client: &Client,
    start: &'static str,
) -> Result<Created, BackupError> {
    let spans = vec![KeyRange::new(start, "t")];
    let options = CreateOptions { spans, file_bytes: 1, ..CreateOptions::default() };
    Box::pin(repository.create(client, &options)).await
}

#[tokio::test]
async fn format_4_stays_readable() {
    let key = include_str!("../../testdata/format-4-test-key.txt");
    let reader = with_identity(&sample(4).await.0, key);
    assert_eq!(verify_all(&reader).await, Ok(()));
    assert_eq!(text_at(&reader, RestorePoint::Latest).await.unwrap(), "b=2 c=3 | r=raw");
    let policy = reader.stored(1).await.unwrap().details.security.unwrap().policy().unwrap();
    assert_eq!(policy.users[0].name, "alice");
}

#[tokio::test(start_paused = true)]
async fn no_file_shows_a_key_or_a_value() {
    let ((plain, client, _node), (recipient, identity)) = (setup().await, key_pair());
    let job = with_recipient(&plain, &recipient);
    write(&client, &["secret1", "secret2"], Some("secret")).await;
    let digest =
        create_of(&job, &client, "secret").await.unwrap().manifest.files().next().unwrap().digest;
    write(&client, &["secret3"], Some("secret")).await;
    assert!(create_of(&job, &client, "secret").await.unwrap().manifest.increment.is_some());
    for name in file_names(&plain).await {
        let text = content(&plain, &name).await.escape_ascii().to_string();
        let shown = ["secret".to_owned(), hex::encode("secret"), format!("{:032x}", digest.hash)];
        assert!(!shown.iter().any(|it| text.contains(it)), "an encrypted backup shows user data");
    }
    let reader = with_identity(&plain, &identity);
    let rows = reader.rows(&reader.manifest(1).await.unwrap().parts[1]).await.unwrap();
    assert_eq!(rows, [Row { key: "secret2".into(), value: "secret".into(), expires_s: None }]);
    for job in [job, with_recipient(&plain, &key_pair().0)] {
        let other = create_of(&job, &client, "s").await.unwrap_err();
        assert_eq!(other.code(), "CW-BACKUP-OTHER-SOURCE");
    }
}

#[tokio::test(start_paused = true)]
async fn without_the_key_a_chain_is_checked_and_pruned_but_not_restored() {
    let ((plain, client, _node), (recipient, identity)) = (setup().await, key_pair());
    let job = with_recipient(&plain, &recipient);
    create(&job, &client).await.unwrap();
    let full = CreateOptions { full: true, ..CreateOptions::default() };
    Box::pin(job.create(&client, &full)).await.unwrap();
    assert_eq!(plain.prune(keep(1)).await.unwrap().deleted, [1, 2]);
    assert_eq!(verify_all(&plain).await, Ok(()));
    write(&client, &["a", "b"], None).await;
    let wrong = with_identity(&plain, &key_pair().1);
    assert_eq!(verify_all(&wrong).await.unwrap_err().code(), "CW-BACKUP-KEY");
    for reader in [&plain, &wrong] {
        assert_eq!(restore(reader, &client).await.unwrap_err().code(), "CW-BACKUP-KEY");
    }
    assert_eq!(unfinished_restore(&client).await, Ok(None));
    restore(&with_identity(&plain, &identity), &client).await.unwrap();
    assert_eq!(get(&client, "b").await.unwrap(), "old");
}

#[tokio::test(start_paused = true)]
async fn a_chain_changes_its_key_with_a_full_backup_and_never_drops_it() {
    let ((plain, client, _node), first, second) = (setup().await, key_pair(), key_pair());
    create(&plain, &client).await.unwrap();
    for (recipient, identity) in [&first, &second] {
        let job = with_recipient(&plain, recipient);
        assert!(create(&job, &client).await.unwrap().increment.is_none());
        assert!(create(&job, &client).await.unwrap().increment.is_some());
        let state = text_at(&with_identity(&plain, identity), RestorePoint::Latest).await;
        assert_eq!(state.unwrap(), "a=old b=old | ");
    }
    let before = file_names(&plain).await;
    assert_eq!(create(&plain, &client).await.unwrap_err().code(), "CW-BACKUP-ENCRYPTED");
    assert_eq!(file_names(&plain).await, before);
}

#[tokio::test(start_paused = true)]
async fn a_changed_byte_is_refused_even_with_a_new_checksum() {
    let ((plain, client, _node), (recipient, identity)) = (setup().await, key_pair());
    let manifest = create(&with_recipient(&plain, &recipient), &client).await.unwrap();
    let (reader, name) = (with_identity(&plain, &identity), names::manifest(1));
    write(&client, &["a", "b"], None).await;
    plain.delete(&names::checksum(1)).await.unwrap();
    let original = String::from_utf8(content(&plain, &name).await).unwrap();
    let at = original.len() - 40;
    let other_digit = if &original[at..=at] == "A" { "B" } else { "A" };
    let timestamp = |ts: u64| format!("\"timestamp\":{ts}");
    for changed in [
        format!("{}{other_digit}{}", &original[..at], &original[at + 1..]),
        original.replace(&timestamp(manifest.timestamp), &timestamp(manifest.timestamp + 1)),
    ] {
        let mut changed = changed.into_bytes();
        format::seal(&mut changed);
        replace(&plain, &name, changed).await;
        assert_eq!(restore(&reader, &client).await.unwrap_err().code(), "CW-BACKUP-DAMAGED");
    }
    replace(&plain, &name, original.into()).await;
    let name = &manifest.files().next().unwrap().name;
    let mut changed = content(&plain, name).await;
    *changed.last_mut().unwrap() ^= 1;
    replace(&plain, name, changed).await;
    assert!(verify_all(&plain).await.unwrap_err().is_defect());
    assert!(restore(&reader, &client).await.unwrap_err().is_defect());
    assert_eq!(get(&client, "a").await, None);
}
