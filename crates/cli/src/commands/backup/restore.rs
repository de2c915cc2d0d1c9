//! `restore`, and the line of `status` about an unfinished one.

mod loss;
mod report;

use std::num::NonZeroU64;
use std::time::Duration;

use cribwork_backup::{
    Access, BackupError, Choice, NamespaceOptions, Records, Repository, RestoreOptions, Scope,
    Selection, UnfinishedRestore, cancel_namespace_restores, cancel_restore, describe_ts,
    unfinished_restore,
};
use cribwork_client::Client;
use cribwork_server::parse_size;
use cribwork_types::{KeyRange, RuntimeExt};
use serde::Serialize;

use super::progress::Bar;
use super::summary::{self, Span};
use super::{keys, open, scratch, spans};
use crate::args::{AllowEmpty, Consent, Format, RecordChoice, Restore};
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::{line, note, print_fields, warn};

/// How long `status` waits for the record of a restore.
const STATUS_WAIT: Duration = Duration::from_millis(500);

/// An unfinished restore, in the output of `status` and `restore --cancel`.
#[derive(Serialize)]
pub(crate) struct Unfinished {
    timestamp: u64,
    spans: Vec<Span>,
    pub(crate) description: String,
}

impl From<UnfinishedRestore> for Unfinished {
    fn from(restore: UnfinishedRestore) -> Self {
        let (spans, description) = (summary::spans(&restore.spans), restore.to_string());
        Self { timestamp: restore.timestamp, spans, description }
    }
}

impl From<RecordChoice> for Choice {
    fn from(choice: RecordChoice) -> Self {
        match choice {
            RecordChoice::Auto => Self::Auto,
            RecordChoice::Replace => Self::Replace,
            RecordChoice::Keep => Self::Keep,
        }
    }
}

/// One run of `restore`.
struct Command<'c> {
    context: &'c Context,
    repository: Repository,
    bar: &'c Bar,
    /// For security records, and for settings.
    choices: (Choice, Choice),
    replace: bool,
    consent: Consent,
    allow_empty: AllowEmpty,
}

pub(crate) async fn restore(context: &Context, flags: Restore) -> Result<(), Failure> {
    let Some(url) = flags.url else {
        let plan = loss::of_cancel(context);
        return flags.consent.guard(context, Kind::BulkWrite, plan, cancel(context)).await;
    };
    let (spans, keys) = (spans(flags.keys)?, keys::identities(&flags.identity)?);
    let (repository, bar) = open(context, &url, flags.s3, Access::Existing)?;
    let repository = repository.with_scratch(scratch(flags.temp_dir)).with_keys(keys);
    let selection = repository.select(flags.to.unwrap_or_default()).await?;
    let spans = match &flags.of_keyspace {
        Some(name) => Some(repository.keyspace_spans(&selection, name).await?),
        None => spans,
    };
    let choices = (flags.security.into(), flags.settings.into());
    let Restore { replace, consent, allow_empty, .. } = flags;
    let command =
        Command { context, repository, bar: &bar, choices, replace, consent, allow_empty };
    let (revision, bytes_per_second) = (flags.revision, flags.rate_limit);
    within(context, Kind::Stream, async {
        let client = context.connect().await?;
        let Some(name) = flags.namespace else {
            return Box::pin(command.restore_keys(&client, selection, spans, bytes_per_second))
                .await;
        };
        let (name, target) = (name.to_string(), flags.target.map(|name| name.to_string()));
        let options = NamespaceOptions { name, target, revision, bytes_per_second };
        Box::pin(command.restore_namespace(&client, &selection, &options)).await
    })
    .await
}

impl Command<'_> {
    async fn restore_keys(
        &self,
        client: &Client,
        selection: Selection,
        spans: Option<Vec<KeyRange>>,
        bytes_per_second: Option<NonZeroU64>,
    ) -> Result<(), Failure> {
        let (repository, global) = (&self.repository, &self.context.global);
        let selection = match unfinished_restore(client).await? {
            Some(unfinished) => repository.select_resumed(selection, &unfinished).await?,
            None => selection,
        };
        let scope = spans.as_deref().map_or(Scope::All, Scope::Keys);
        let mut records = repository.plan_records(&selection, client, scope, self.choices).await?;
        self.confirm(client, &selection, scope, None, &records).await?;
        let range_bytes = self.range_bytes(client, &records).await?;
        let options = RestoreOptions { spans, bytes_per_second, range_bytes };
        let (restored, mut contents) = if self.consent.dry_run {
            let checked =
                repository.check_restore(&selection, client, &options, &records, self.replace);
            (None, self.conclude(checked.await)?)
        } else {
            let restore =
                repository.restore_with(&selection, client, &options, &mut records, self.replace);
            let (restored, contents) = self.conclude(restore.await)?;
            (Some(restored), contents)
        };
        contents.unmatched.retain(|_| options.spans.is_some());
        for span in super::unmatched::describe(&contents.unmatched) {
            warn(global, &format!("the backup has no key in {span}"));
        }
        self.warn_omitted(&records);
        if selection.raw.ts() != selection.ts {
            let (number, ts) = (selection.raw.number, describe_ts(selection.raw.ts()));
            note(
                global,
                &format!("raw keys have no history: they are those of backup {number}, at {ts}"),
            );
        }
        report::print_keys(global.output, &selection, restored, contents, records)
    }

    async fn restore_namespace(
        &self,
        client: &Client,
        selection: &Selection,
        options: &NamespaceOptions,
    ) -> Result<(), Failure> {
        let (repository, replace) = (&self.repository, self.replace);
        let scope = Scope::Namespace(options.target.as_ref().unwrap_or(&options.name));
        let mut records = repository.plan_records(selection, client, scope, self.choices).await?;
        self.confirm(client, selection, scope, Some(options), &records).await?;
        let (imported, planned) = if self.consent.dry_run {
            (
                None,
                self.conclude(
                    repository.plan_namespace(selection, client, options, &records, replace).await,
                )?,
            )
        } else {
            let restore = repository.restore_namespace_with(
                selection,
                client,
                options,
                &mut records,
                replace,
            );
            let (imported, planned) = self.conclude(restore.await)?;
            (Some(imported), planned)
        };
        self.warn_omitted(&records);
        report::print_namespace(self.context.global.output, planned, imported, records)
    }

    /// Half of the split size that the target will have, which leaves room to grow.
    async fn range_bytes(
        &self,
        client: &Client,
        records: &Records,
    ) -> Result<Option<NonZeroU64>, Failure> {
        const SPLIT_SIZE: &str = "split_size";
        let own = match client.admin().config("", None).await {
            Err(error) if error.is_denied() => {
                let text = "without the right operate, the target is not split in advance";
                note(&self.context.global, text);
                return Ok(None);
            }
            settings => settings?.into_iter().find(|it| it.key == SPLIT_SIZE).map(|it| it.value),
        };
        let restored = records.settings.iter().find(|it| it.name == SPLIT_SIZE).map(|it| &it.value);
        let size = restored.or(own.as_ref()).and_then(|size| parse_size(size).ok());
        Ok(size.and_then(|size| NonZeroU64::new(size / 2)))
    }

    fn conclude<T>(&self, outcome: Result<T, BackupError>) -> Result<T, Failure> {
        self.bar.clear();
        outcome.map_err(|error| failure(error, self.bar.has_begun_to_write()))
    }

    fn warn_omitted(&self, records: &Records) {
        for omission in &records.omitted {
            warn(&self.context.global, &format!("the restore leaves out {omission}"));
        }
    }
}

/// Says what state a failure leaves the cluster in.
fn failure(error: BackupError, has_begun: bool) -> Failure {
    let is_unfinished = has_begun && error != BackupError::Superseded;
    let mut failure = Failure::from(error);
    if is_unfinished {
        failure.message +=
            "; the restore is unfinished, and the cluster may hold part of the backup";
        let how = "then run the command again to resume, or delete the restored keys to start over";
        failure = failure.resumable(how);
    }
    failure
}

async fn cancel(context: &Context) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Cancelled {
        cancelled: Option<Unfinished>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        namespaces: Vec<String>,
    }
    let client = context.connect().await?;
    let cancelled = cancel_restore(&client).await?.map(Unfinished::from);
    let namespaces = cancel_namespace_restores(&client, &context.runtime).await?;
    if context.global.output == Format::Json {
        return print_fields(Format::Json, &Cancelled { cancelled, namespaces });
    }
    for name in &namespaces {
        line(
            format!("cancelled the restore of etcd namespace {name}, and deleted its keys")
                .as_bytes(),
        )?;
    }
    match cancelled {
        None if namespaces.is_empty() => line(b"the cluster has no unfinished restore"),
        None => Ok(()),
        Some(it) => {
            line(format!("cancelled {}; the keys that it wrote stay", it.description).as_bytes())
        }
    }
}

/// The cluster's unfinished restore; `None` also if the cluster does not respond at once.
pub(crate) async fn unfinished(context: &Context) -> Option<Unfinished> {
    let read = async { unfinished_restore(&context.connect().await.ok()?).await.ok()? };
    let limit = STATUS_WAIT.min(context.global.timeout() / 4);
    context.runtime.timeout(limit, read).await.ok()?.map(Unfinished::from)
}
