//! `backup list` and `backup verify`. Both go on after an unusable backup, print the usable ones, and then fail.

use cribwork_backup::{BackupError, Manifest, Repository, RestorePoint};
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
    /// True if the last of them matches the source cluster.
    compared: bool,
}

/// The outcome of checking some backups.
#[derive(Default)]
struct Survey {
    usable: Vec<Summary>,
    last_usable: Option<Manifest>,
    problems: Vec<BackupError>,
}

impl Survey {
    /// Applies `check` to every backup of the chain.
    async fn of_chain(
        repository: &Repository,
        check: impl AsyncFn(&Manifest) -> Result<(), BackupError>,
    ) -> Result<Self, BackupError> {
        let mut survey = Self::default();
        for number in repository.numbers().await? {
            let checked = async {
                let manifest = repository.manifest(number).await?;
                check(&manifest).await.map(|()| manifest)
            };
            match checked.await {
                Ok(manifest) => survey.add(manifest),
                Err(error @ BackupError::Storage { .. }) => return Err(error),
                Err(error) => survey.problems.push(error),
            }
        }
        Ok(survey)
    }

    fn add(&mut self, manifest: Manifest) {
        self.usable.push(Summary::new(&manifest));
        self.last_usable = Some(manifest);
    }
}

/// Fails with the last of `problems`, after warning of the others.
fn conclude(context: &Context, mut problems: Vec<BackupError>) -> Result<(), Failure> {
    let last = problems.pop();
    problems.iter().for_each(|problem| warn(&context.global, &problem.to_string()));
    last.map_or(Ok(()), |problem| Err(problem.into()))
}

pub(super) async fn list(context: &Context, repository: &Repository) -> Result<(), Failure> {
    let survey =
        Survey::of_chain(repository, async |it| repository.check_presence(it).await).await?;
    if survey.problems.is_empty() || !survey.usable.is_empty() {
        print(context.global.output, &survey.usable, |it| summaries_table(it))?;
    }
    conclude(context, survey.problems)
}

pub(super) async fn verify(
    context: &Context,
    repository: &Repository,
    bar: &Bar,
    at: Option<RestorePoint>,
    against: bool,
) -> Result<(), Failure> {
    let mut survey = Survey::default();
    match at {
        None => {
            survey = Survey::of_chain(repository, async |it| repository.verify(it).await).await?
        }
        Some(point) => {
            let manifest = repository.find(point).await?;
            repository.verify(&manifest).await?;
            survey.add(manifest);
        }
    }
    bar.clear();
    let Survey { usable, last_usable, problems } = survey;
    let Some(last) = last_usable else {
        return conclude(context, problems).and(Err(BackupError::Empty.into()));
    };
    let ok = problems.is_empty();
    if against && ok {
        let compare =
            async { Ok(repository.verify_against(&last, &context.connect().await?).await?) };
        within(context, Kind::Stream, compare).await?;
        bar.clear();
    }
    let verified = Verified { ok, backups: usable, compared: against && ok };
    print(context.global.output, &verified, |it| summaries_table(&it.backups))?;
    if context.global.output == Format::Table && ok {
        line(b"ok: every file is present and undamaged")?;
        if against {
            line(format!("ok: backup {} matches the cluster", last.number).as_bytes())?;
        }
    }
    conclude(context, problems)
}
