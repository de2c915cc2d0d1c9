//! `etcd import`.

use cribwork_backup::{
    BackupError, Imported, NamespaceImport, Progress, Stage, cancel_import, is_as_imported,
};
use cribwork_client::proto::namespaces::{Accounts, Summary};
use cribwork_namespace::limits::IMPORTED_REVISION_MAX;
use cribwork_transfer::etcd::{COMPACTED_CODE, Source, copy};
use serde::Serialize;

use super::replace::{add_contents, confirm_import};
use crate::args::{EtcdImport, Format};
use crate::commands::backup::Bar;
use crate::context::Context;
use crate::context::consent::Plan;
use crate::output::failure::Failure;
use crate::output::{line, print_fields, warn};

/// The output of `etcd import`.
#[derive(Serialize)]
pub(super) struct Report {
    namespace: String,
    /// The revision that was copied.
    source_revision: i64,
    /// True if the source has later revisions, which were not copied; null if it is a file or no longer responds.
    source_changed: Option<bool>,
    /// The revision at which the namespace was opened.
    revision: i64,
    keys: u64,
    leases: u64,
    resumed: bool,
    compared: bool,
}

impl Report {
    pub(super) fn new(
        imported: Imported,
        source_revision: i64,
        source_changed: Option<bool>,
    ) -> Self {
        let Imported { name: namespace, revision, keys, leases, resumed, compared } = imported;
        Self {
            namespace,
            source_revision,
            source_changed,
            revision,
            keys,
            leases,
            resumed,
            compared,
        }
    }
}

fn id_prefix(cluster_id: u64) -> String {
    format!("etcd/{cluster_id:x}/")
}

/// What the id of an import ends with. It includes a bump, so that an earlier import without it does not pass for this one.
pub(super) fn id_suffix(step: i64) -> String {
    if step > 1 { format!("+{step}") } else { String::new() }
}

/// The revision at which the namespace opens after an import of `revision`.
pub(super) fn opening(revision: i64, step: i64) -> Result<i64, Failure> {
    revision.checked_add(step).filter(|it| *it <= IMPORTED_REVISION_MAX).ok_or_else(|| {
        let message = format!("a namespace cannot open {step} above revision {revision}: the limit is {IMPORTED_REVISION_MAX}");
        Failure::usage(message, "pass a smaller --bump-revision")
    })
}

/// The revision of an earlier import from the same etcd that is unfinished, or that is finished and need not be repeated.
fn earlier_revision(target: &Summary, cluster_id: u64, step: i64, replace: bool) -> Option<i64> {
    let id = if is_as_imported(target) && !replace { &target.imported } else { &target.importing };
    id.strip_prefix(&id_prefix(cluster_id))?.strip_suffix(&id_suffix(step))?.parse().ok()
}

pub(super) async fn import(
    context: &Context,
    source: &Source,
    flags: &EtcdImport,
) -> Result<(), Failure> {
    let (name, replace, step) = (flags.namespace.as_str(), flags.replace, flags.revision_step());
    let client = context.connect().await?;
    let target = client.namespaces().list().await?.into_iter().find(|it| it.name == name);
    let (target, current) = (target.unwrap_or_default(), source.head(0).await?);
    // The etcd API does not say which namespace a port serves.
    if replace && current.cluster_id == client.cluster_id().await?.get() {
        return Err(Failure::usage(
            "--from names a port of this cluster, so --replace could delete the source",
            "check --from; to copy between namespaces, run `cribwork etcd delete` on the target, and import without --replace",
        ));
    }
    let earlier = earlier_revision(&target, current.cluster_id, step, replace);
    let is_finished = earlier.is_some() && target.importing.is_empty();
    let revision = earlier.unwrap_or(current.revision);
    let (head, revision) = match source.head(revision).await.map_err(Failure::from) {
        Err(failure) if failure.code == COMPACTED_CODE && is_finished => {
            let why = format!("it was imported from revision {revision} of this etcd");
            return Err(BackupError::NamespaceUsed { name: name.to_owned(), why }.into());
        }
        Err(failure) if failure.code == COMPACTED_CODE && replace => (current, current.revision),
        head => (head.map_err(|failure| at_revision(failure, revision))?, revision),
    };
    let id = format!("{}{revision}{}", id_prefix(current.cluster_id), id_suffix(step));
    let opening = opening(revision, step)?;
    if source.has_users().await {
        let text = "the source has users, which are not copied and so do not protect the namespace; to keep them, import a file of `etcdctl snapshot save`";
        warn(&context.global, text);
    }
    if confirm_import(context, &client, flags, &id, head.keys, &Accounts::default())
        .await?
        .is_break()
    {
        return Ok(());
    }
    let mut import =
        NamespaceImport::begin_with(&client, &context.runtime, name, id, replace).await?;
    let bar = Bar::default();
    if let Err(failure) = copy(source, head, revision, &mut import, &bar).await {
        let failure = at_revision(failure.into(), revision);
        return Err(if is_finished { failure } else { left_closed(failure, name) });
    }
    bar.begin(Stage::Compare, None);
    let imported = import.finish(opening).await?;
    bar.clear();
    let report = Report::new(imported, revision, has_changed(context, source, revision).await);
    print_fields(context.global.output, &report)
}

pub(super) fn left_closed(mut failure: Failure, name: &str) -> Failure {
    failure.message +=
        &format!("; namespace {name} serves no client until the import is run again or cancelled");
    failure
}

fn at_revision(mut failure: Failure, revision: i64) -> Failure {
    if failure.code == COMPACTED_CODE {
        failure.message = format!("the source has compacted revision {revision} during its import");
    }
    failure
}

/// Warns unless the source is still at `revision`.
async fn has_changed(context: &Context, source: &Source, revision: i64) -> Option<bool> {
    let (text, has_changed) = match source.head(0).await {
        Ok(now) if now.revision == revision => return Some(false),
        Ok(now) => {
            let text = format!(
                "the source has changed during the import: the namespace has its state at revision {revision}, and lacks the writes up to revision {}; to copy those too, stop the source's clients and import again with --replace",
                now.revision
            );
            (text, Some(true))
        }
        Err(failure) => {
            (format!("the source may have changed during the import: {}", failure.message), None)
        }
    };
    warn(&context.global, &text);
    has_changed
}

pub(super) async fn plan_cancel(context: &Context, name: &str) -> Result<Plan, Failure> {
    let listed = context.connect().await?.namespaces().list().await?;
    let mut plan = Plan::in_cluster(&context.global);
    if let Some(found) = listed.iter().find(|it| it.name == name && !it.importing.is_empty()) {
        plan.delete(format!("the unfinished import {}", found.importing), None);
        add_contents(&mut plan, found);
    }
    Ok(plan)
}

pub(super) async fn cancel(context: &Context, name: &str) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Cancelled<'c> {
        namespace: &'c str,
        /// The id of the import; null if there was none.
        cancelled: Option<String>,
    }
    let cancelled = cancel_import(&context.connect().await?, &context.runtime, name).await?;
    let text = match cancelled {
        Some(_) => format!("cancelled the import into namespace {name}, and deleted its keys"),
        None => format!("namespace {name} has no unfinished import"),
    };
    match context.global.output {
        Format::Json => print_fields(Format::Json, &Cancelled { namespace: name, cancelled }),
        Format::Table => line(text.as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_import_from_the_same_cluster_is_resumed() {
        let importing = |id: &str| Summary { importing: id.to_owned(), ..Summary::default() };
        assert_eq!(earlier_revision(&importing("etcd/ab/17"), 0xAB, 1, false), Some(17));
        assert_eq!(earlier_revision(&importing("etcd/ab/17+9"), 0xAB, 9, false), Some(17));
        assert_eq!(earlier_revision(&importing("etcd/ab/17"), 0xAB, 9, false), None);
        for id in ["etcd/abc/17", "etcd/ab/17+9", "restore/171/default/17", "cancelled", ""] {
            assert_eq!(earlier_revision(&importing(id), 0xAB, 1, false), None, "{id}");
        }
    }

    #[test]
    fn a_finished_import_is_kept_unless_it_has_changed_or_is_replaced() {
        let imported = "etcd/ab/17".to_owned();
        let at = |revision| Summary {
            imported: imported.clone(),
            opened: 18,
            revision,
            ..Summary::default()
        };
        let found = [(18, false), (19, false), (18, true)]
            .map(|(revision, replace)| earlier_revision(&at(revision), 0xAB, 1, replace));
        assert_eq!(found, [Some(17), None, None]);
    }
}
