//! `backup list` and `backup verify`. Both go on after an unusable backup, print the usable ones, and then fail.

use cribwork_backup::{
    BackupError, Check, Details, Entry, Interval, Omission, Repository, RestorePoint, Selection,
    describe_ts,
};
use serde::Serialize;

use super::progress::Bar;
use super::summary::{Summary, summaries_table};
use crate::args::Format;
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::{line, print, warn};

/// The output of `backup verify`.
#[derive(Serialize)]
struct Verified {
    ok: bool,
    /// The backups that passed.
    backups: Vec<Summary>,
    /// True if the selected time, or the newest backup, matches the source cluster.
    compared: bool,
    /// False if only the hashes of some encrypted backup were checked.
    decrypted: bool,
    /// What the last of the backups leaves out.
    omitted: Vec<Omission>,
    /// The namespaces that `--against` could not compare, or that the backup lacks.
    not_compared: Vec<Omission>,
}

/// The outcome of checking some backups.
#[derive(Default)]
struct Checked {
    usable: Vec<Summary>,
    covered: Vec<Interval>,
    problems: Vec<BackupError>,
}

impl Checked {
    async fn of_chain(repository: &Repository, check: Check) -> Result<Self, BackupError> {
        let mut usable = Vec::new();
        let each =
            |entry: Entry<'_>, details: &Details| usable.push(Summary::of_entry(entry, details));
        let survey = repository.survey_chain(check, each).await?;
        Ok(Self { usable, covered: survey.covered, problems: survey.problems })
    }

    /// Reads the backups that a restore to `point` needs, and fails at the first unusable one.
    async fn of_point(repository: &Repository, point: RestorePoint) -> Result<Self, BackupError> {
        let (selection, mut usable) = (repository.select(point).await?, Vec::new());
        repository
            .verify_chain(&selection, |it, details| usable.push(Summary::new(it, details)))
            .await?;
        Ok(Self { usable, ..Self::default() })
    }
}

/// Prints the times that can be restored, and the gaps between them.
fn print_coverage(covered: &[Interval]) -> Result<(), Failure> {
    for (index, interval) in covered.iter().enumerate() {
        line(format!("restorable:     {interval}").as_bytes())?;
        if let Some(gap) =
            covered.get(index + 1).and_then(|next| Interval::between(interval.last, next.first))
        {
            line(format!("not restorable: {gap}").as_bytes())?;
        }
    }
    Ok(())
}

/// Warns of what the last of `backups` leaves out, and returns that.
fn warn_omitted(context: &Context, backups: &[Summary]) -> Vec<Omission> {
    let Some(Summary { number, omitted, .. }) = backups.last() else { return Vec::new() };
    omitted
        .iter()
        .for_each(|it| warn(&context.global, &format!("backup {number} leaves out {it}")));
    omitted.clone()
}

/// Fails with the last of `problems`, after warning of the others.
fn conclude(context: &Context, mut problems: Vec<BackupError>) -> Result<(), Failure> {
    let last = problems.pop();
    problems.iter().for_each(|problem| warn(&context.global, &problem.to_string()));
    last.map_or(Ok(()), |problem| Err(problem.into()))
}

pub(super) async fn list(context: &Context, repository: &Repository) -> Result<(), Failure> {
    let Checked { usable, covered, problems } =
        Checked::of_chain(repository, Check::Presence).await?;
    if problems.is_empty() || !usable.is_empty() {
        print(context.global.output, &usable, |it| summaries_table(it))?;
    }
    if context.global.output == Format::Table {
        print_coverage(&covered)?;
    }
    warn_omitted(context, &usable);
    conclude(context, problems)
}

pub(super) async fn verify(
    context: &Context,
    repository: &Repository,
    bar: &Bar,
    at: Option<RestorePoint>,
    against: bool,
) -> Result<(), Failure> {
    // This comes first, because reading all files can take longer than the cluster keeps the snapshot.
    let comparison = match against {
        true => Some(compare(context, repository, at.unwrap_or_default()).await),
        false => None,
    };
    let Checked { usable, problems, .. } = match at {
        None => Checked::of_chain(repository, Check::Content).await?,
        Some(point) => Checked::of_point(repository, point).await?,
    };
    bar.clear();
    if usable.is_empty() {
        return conclude(context, problems).and(Err(BackupError::Empty.into()));
    }
    // A damaged file explains a failed comparison.
    let ok = problems.is_empty();
    let (matched, not_compared) = comparison.filter(|_| ok).transpose()?.unzip();
    let not_compared = not_compared.unwrap_or_default();
    let (omitted, decrypted) =
        (warn_omitted(context, &usable), !usable.iter().any(|it| it.is_locked));
    not_compared
        .iter()
        .for_each(|it| warn(&context.global, &format!("the comparison leaves out {it}")));
    let compared = matched.is_some();
    let verified = Verified { ok, backups: usable, compared, decrypted, omitted, not_compared };
    print(context.global.output, &verified, |it| summaries_table(&it.backups))?;
    if context.global.output == Format::Table && ok {
        print_verdict(&verified, matched)?;
    }
    conclude(context, problems)
}

/// Returns what matches the cluster, and the namespaces that were not compared.
async fn compare(
    context: &Context,
    repository: &Repository,
    point: RestorePoint,
) -> Result<(Selection, Vec<Omission>), Failure> {
    let selection = repository.select(point).await?;
    let work = async { Ok(repository.compare_with(&selection, &context.connect().await?).await?) };
    let not_compared = within(context, Kind::Stream, work).await?;
    Ok((selection, not_compared))
}

fn print_verdict(verified: &Verified, matched: Option<Selection>) -> Result<(), Failure> {
    line(match verified.decrypted {
        true => b"ok: every file is present and undamaged",
        false => b"ok: every file is present and has its hash; pass --identity to check that it can be decrypted",
    })?;
    let Some(matched) = matched else { return Ok(()) };
    let (number, ts) = (matched.backup.number, describe_ts(matched.ts));
    let is_complete = verified.omitted.is_empty() && verified.not_compared.is_empty();
    let limit = if is_complete { "" } else { ", apart from what is left out" };
    line(format!("ok: backup {number} matches the cluster at {ts}{limit}").as_bytes())
}
