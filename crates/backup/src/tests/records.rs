//! Settings, security records and omissions. `cribwork-tests::e2e::rights::etcd::restore` covers what needs TLS.

use cribwork_client::Client;
use cribwork_client::proto::security::change_request::Change;
use cribwork_types::CodedError;

use super::encryption::{key_pair, with_recipient};
use super::interruptions::{create, get, restore, setup, write};
use super::*;
use crate::format::Stored;

/// Makes every backup that of another cluster, after `change`.
async fn from_elsewhere(repository: &Repository, change: impl Fn(&mut Manifest)) -> Repository {
    let copy = Repository { storage: empty().0.storage, ..repository.clone() };
    for file in repository.list(names::DATA).await.unwrap() {
        copy.write(&file.name, content(repository, &file.name).await.into()).await.unwrap();
    }
    let mut previous = String::new();
    for number in repository.numbers().await.unwrap() {
        let Stored { mut manifest, details, .. } = repository.stored(number).await.unwrap();
        if manifest.is_locked() {
            let name = names::manifest(number);
            copy.write(&name, content(repository, &name).await.into()).await.unwrap();
            continue;
        }
        manifest.cluster_id ^= 1;
        manifest.increment.iter_mut().for_each(|it| it.previous_sha256.clone_from(&previous));
        change(&mut manifest);
        previous = copy.commit_with(&manifest, &details, &[]).await.unwrap();
    }
    copy
}

async fn restore_with(
    repository: &Repository,
    client: &Client,
    point: RestorePoint,
    choices: (Choice, Choice),
) -> Result<Records, BackupError> {
    let (selection, options) = (repository.select(point).await?, RestoreOptions::default());
    let mut records = repository.plan_records(&selection, client, Scope::All, choices).await?;
    Box::pin(repository.restore_with(&selection, client, &options, &mut records, false)).await?;
    Ok(records)
}

async fn change(client: &Client, change: Change) {
    client.admin().change_security_policy(change).await.unwrap();
}

async fn users(client: &Client) -> Vec<String> {
    client.admin().security_policy().await.unwrap().users.into_iter().map(|it| it.name).collect()
}

#[tokio::test(start_paused = true)]
async fn protected_data_is_not_restored_into_an_open_cluster() {
    let (repository, client, _node) = setup().await;
    create(&repository, &client).await.unwrap();
    write(&client, &["a", "b"], None).await;
    // The last is a backup of an older build, whose user could not read the settings.
    for settings in [&[("auth", "on")][..], &[("auth", "off"), ("tls", "required")], &[]] {
        let settings =
            || settings.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        let copy = from_elsewhere(&repository, |it| it.settings = settings().collect()).await;
        let outcome = restore(&copy, &client).await;
        assert_eq!(get(&client, "a").await, None, "restored data is open to all clients");
        assert_eq!(outcome.unwrap_err().code(), "CW-BACKUP-SECURITY");
        restore_with(&copy, &client, RestorePoint::Latest, (Choice::Keep, Choice::Auto))
            .await
            .unwrap();
        write(&client, &["a", "b"], None).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_to_an_earlier_time_has_the_newest_users() {
    let (repository, client, _node) = setup().await;
    change(&client, Change::CreateUser("former".into())).await;
    let first = create(&repository, &client).await.unwrap();
    change(&client, Change::DeleteUser("former".into())).await;
    change(&client, Change::CreateUser("current".into())).await;
    for _ in 0..2 {
        create(&repository, &client).await.unwrap();
    }
    let security = repository.stored(3).await.unwrap().details.security.unwrap();
    assert_eq!(
        (security.backup, security.policy()),
        (2, None),
        "an unchanged policy is not repeated"
    );

    let (copy, (_, target, _other)) = (from_elsewhere(&repository, |_| {}).await, setup().await);
    write(&target, &["a", "b"], None).await;
    change(&target, Change::CreateUser("own".into())).await;
    let point = RestorePoint::Timestamp(first.ts());
    let refused = restore_with(&copy, &target, point, Default::default()).await.unwrap_err();
    assert!(refused.to_string().contains("the user \"own\""), "{refused}");
    assert_eq!((users(&target).await, get(&target, "a").await), (vec!["own".to_owned()], None));
    restore_with(&copy, &target, point, (Choice::Replace, Choice::Auto)).await.unwrap();
    assert_eq!(users(&target).await, ["current"], "a restore brought back a deleted user");
}

#[tokio::test(start_paused = true)]
async fn older_users_are_not_restored_unasked_if_newer_ones_are_unreadable() {
    let (repository, client, _node) = setup().await;
    change(&client, Change::CreateUser("former".into())).await;
    let point = RestorePoint::Timestamp(create(&repository, &client).await.unwrap().ts());
    change(&client, Change::DeleteUser("former".into())).await;
    change(&client, Change::CreateUser("current".into())).await;
    create(&with_recipient(&repository, &key_pair().0), &client).await.unwrap();
    write(&client, &["a", "b"], None).await;
    let copy = from_elsewhere(&repository, |_| {}).await;
    for cause in ["backup 2 needs another key", "0000000002.json is damaged"] {
        let refused = restore_with(&copy, &client, point, Default::default()).await.unwrap_err();
        assert!(
            refused.code() == "CW-BACKUP-SECURITY" && refused.to_string().contains(cause),
            "{refused}"
        );
        replace(&copy, &names::manifest(2), Vec::new()).await;
    }
    let records =
        restore_with(&copy, &client, point, (Choice::Replace, Choice::Auto)).await.unwrap();
    assert!(records.omitted[0].reason.contains("changes after backup 1 are unknown"));
}

#[tokio::test(start_paused = true)]
async fn only_default_settings_are_overwritten_unasked() {
    let (repository, client, _node) = setup().await;
    create(&repository, &client).await.unwrap();
    let source = [
        ("gc_life_time", "2h"),
        ("hold_features", "on"),
        ("merge_after", "never"),
        ("of_a_later_build", "1"),
        ("replication_factor", "5"),
        ("slow_sync", "1s"),
    ];
    let set = |it: &mut Manifest| {
        it.settings.extend(source.map(|(name, value)| (name.into(), value.into())))
    };
    let copy = from_elsewhere(&repository, set).await;
    client.admin().config("slow_sync", Some("2s")).await.unwrap();
    for (choice, changed, omitted) in [
        (Choice::Keep, "", ""),
        (Choice::Auto, "gc_life_time", "of_a_later_build replication_factor slow_sync merge_after"),
        (Choice::Replace, "replication_factor slow_sync", "of_a_later_build merge_after"),
    ] {
        write(&client, &["a", "b"], None).await;
        let records = restore_with(&copy, &client, RestorePoint::Latest, (Choice::Auto, choice))
            .await
            .unwrap();
        let names: Vec<String> = records.omitted.into_iter().filter_map(|it| it.name).collect();
        assert_eq!(names.join(" "), omitted, "{choice:?}");
        assert_eq!(
            records.settings.iter().map(|it| &*it.name).collect::<Vec<_>>().join(" "),
            changed
        );
        for RestoredSetting { name, value, .. } in records.settings {
            assert_eq!(client.admin().config(&name, None).await.unwrap()[0].value, value);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_reports_a_rule_that_the_target_cannot_meet() {
    let (repository, client, _node) = setup().await;
    create(&repository, &client).await.unwrap();
    write(&client, &["a", "b"], None).await;
    let add =
        |it: &mut Manifest| drop(it.settings.insert("rule.default".into(), "voters=eu:3".into()));
    let copy = from_elsewhere(&repository, add).await;
    let records = restore_with(&copy, &client, RestorePoint::Latest, Default::default()).await;
    let omitted = records.unwrap().omitted;
    assert!(omitted[0].reason.contains("no node is in eu"), "{omitted:?}");
}

#[tokio::test(start_paused = true)]
async fn a_backup_records_a_namespace_that_it_leaves_out() {
    let (repository, client, _node) = setup().await;
    assert_eq!(create(&repository, &client).await.unwrap().format, 1, "older builds can read it");
    NamespaceImport::begin(&client, &repository.runtime, "k8s", "id".into()).await.unwrap();
    create(&repository, &client).await.unwrap();
    let omitted = repository.stored(2).await.unwrap().details.omitted;
    assert_eq!(omitted.len(), 1, "a backup lacks a namespace, and does not say so");
    assert_eq!(omitted[0].subject(), "etcd namespace k8s");
    write(&client, &["a", "b"], None).await;
    let records =
        restore_with(&repository, &client, RestorePoint::Latest, Default::default()).await;
    assert_eq!(records.unwrap().omitted, omitted);
}

#[tokio::test(start_paused = true)]
async fn follow_writes_an_increment_when_only_the_policy_changes() {
    let (repository, client, _node) = setup().await;
    let (create, interval) = (CreateOptions::default(), Duration::from_secs(1));
    let (seen, mut backups) = tokio::sync::mpsc::unbounded_channel();
    let report =
        |it: Result<&Backup, &BackupError>| seen.send(it.unwrap().details.has_security()).unwrap();
    let stop = async {
        assert_eq!(backups.recv().await, Some(false));
        change(&client, Change::CreateUser("alice".into())).await;
        let next = tokio::time::timeout(Duration::from_secs(60), backups.recv()).await;
        assert_eq!(next, Ok(Some(true)));
    };
    let options = FollowOptions { create, interval, full_every: None };
    assert_eq!(Box::pin(repository.append_until(&client, &options, stop, report)).await, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn a_dry_run_counts_the_keys_and_writes_nothing() {
    let (repository, client, _node) = setup().await;
    create(&repository, &client).await.unwrap();
    let selection = repository.select(RestorePoint::Latest).await.unwrap();
    let spans = vec![KeyRange::new("a", "aa"), KeyRange::new("x", "y")];
    let options = RestoreOptions { spans: Some(spans.clone()), ..RestoreOptions::default() };
    let records = Records::default();
    let check = async || {
        Box::pin(repository.check_restore(&selection, &client, &options, &records, false)).await
    };
    assert!(matches!(check().await, Err(BackupError::NotEmpty { .. })));
    write(&client, &["a"], None).await;
    let contents = check().await.unwrap();
    assert_eq!((contents.txn_rows, &contents.unmatched[..]), (1, &spans[1..]));
    assert_eq!((get(&client, "a").await, unfinished_restore(&client).await), (None, Ok(None)));
}
