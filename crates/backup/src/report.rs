//! Tells the cluster how a backup has ended and which times can be restored, so that the console can show both.

use cribwork_client::proto::backups::record_request::Report;
use cribwork_client::proto::backups::{self as wire, Chain, Coverage, RecordRequest, Window};
use cribwork_client::proto::feed::Span;
use cribwork_client::{Client, ClientError};
use cribwork_types::KeyRange;

use crate::chain::{Check, Interval};
use crate::create::Backup;
use crate::format::{Manifest, spans};
use crate::repository::Repository;

/// The limits of `Backups/Record`.
const WINDOWS_MAX: usize = 64;
const TEXT_BYTES_MAX: usize = 1024;

/// Updates the cluster's records of one location. No backup or restore depends on them.
#[doc(hidden)]
pub struct Reporter {
    client: Client,
    location: String,
}

#[allow(clippy::missing_errors_doc, reason = "each call fails only if the cluster does")]
impl Reporter {
    /// `location` is a URL or an absolute path.
    pub fn new(client: Client, location: &str) -> Self {
        Self { client, location: publishable(location) }
    }

    /// Records a new backup of `keys`.
    pub async fn succeeded(
        &self,
        repository: &Repository,
        keys: &[KeyRange],
        backup: &Backup,
    ) -> Result<(), ClientError> {
        let (manifest, spans) = (&backup.created.manifest, wire_spans(keys));
        let known = self.chains().await?.into_iter().find(|it| it.spans == spans);
        let report = Report::Succeeded(wire::Backup {
            number: manifest.number,
            ts: manifest.timestamp,
            full: manifest.increment.is_none(),
            encrypted: backup.details.encryption.is_some(),
            stored_bytes: manifest.files().map(|file| file.size).sum(),
            omissions: backup.details.omitted.len() as u32,
        });
        match extended(repository, known, manifest).await {
            Some(coverage) => self.send(spans, report, Some(coverage)).await,
            None => self.send_with_survey(repository, spans, report).await,
        }
    }

    /// Records that a backup of `keys` has failed.
    pub async fn failed(
        &self,
        keys: &[KeyRange],
        code: &str,
        message: &str,
        hint: &str,
    ) -> Result<(), ClientError> {
        let [code, message, hint] = [code, message, hint].map(publishable);
        let failure = wire::Failure { code, message, hint, time_ms: 0 };
        self.send(wire_spans(keys), Report::Failed(failure), None).await
    }

    /// Records what is left after old backups were deleted. Returns false if the cluster does not know the chain.
    pub async fn pruned(&self, repository: &Repository) -> Result<bool, ClientError> {
        for Chain { newest, spans, .. } in self.chains().await? {
            // Another machine may have another chain at the same path.
            if let Some(newest) = newest
                && has_backup(repository, newest.number, newest.ts).await
            {
                self.send_with_survey(repository, spans, Report::Pruned(true)).await?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes the location's records. Returns false if there were none.
    pub async fn forget(&self) -> Result<bool, ClientError> {
        let chains = self.chains().await?;
        for chain in &chains {
            self.send(chain.spans.clone(), Report::Forget(true), None).await?;
        }
        Ok(!chains.is_empty())
    }

    async fn chains(&self) -> Result<Vec<Chain>, ClientError> {
        let mut chains = self.client.backup_chains().await?;
        chains.retain(|it| it.location == self.location);
        Ok(chains)
    }

    /// The report goes first without windows, because the caller may not wait for the survey of a long chain.
    async fn send_with_survey(
        &self,
        repository: &Repository,
        spans: Vec<Span>,
        report: Report,
    ) -> Result<(), ClientError> {
        self.send(spans.clone(), report.clone(), None).await?;
        self.send(spans, report, surveyed(repository).await).await
    }

    async fn send(
        &self,
        spans: Vec<Span>,
        report: Report,
        coverage: Option<Coverage>,
    ) -> Result<(), ClientError> {
        let (location, report) = (self.location.clone(), Some(report));
        self.client.record_backup(RecordRequest { location, spans, report, coverage }).await
    }
}

fn wire_spans(keys: &[KeyRange]) -> Vec<Span> {
    spans::normalize(keys).into_iter().map(Into::into).collect()
}

async fn has_backup(repository: &Repository, number: u64, ts: u64) -> bool {
    repository.root(number).await.is_ok_and(|it| it.manifest.timestamp == ts)
}

/// The known windows with a new increment, if it continues the last one and nothing was pruned. It reads one file.
async fn extended(
    repository: &Repository,
    known: Option<Chain>,
    manifest: &Manifest,
) -> Option<Coverage> {
    let Chain { newest, coverage, .. } = known?;
    let (before, mut coverage) = newest.zip(coverage)?;
    let first_ts = coverage.windows.first()?.first_ts;
    let last = coverage.windows.last_mut()?;
    let continues = (manifest.full_number()..manifest.number).contains(&before.number)
        && last.last_ts >= before.ts;
    last.last_ts = last.last_ts.max(manifest.timestamp);
    let is_valid = continues && has_backup(repository, coverage.first_number, first_ts).await;
    is_valid.then_some(coverage)
}

/// The windows that `backup list` prints; `None` if the storage fails.
async fn surveyed(repository: &Repository) -> Option<Coverage> {
    let mut starts = Vec::new();
    let survey = repository.survey(Check::Presence, |entry| {
        if entry.is_restorable && (starts.is_empty() || entry.gap.is_some()) {
            starts.push(entry.manifest.number);
        }
    });
    let survey = survey.await.ok()?;
    let skipped = survey.covered.len().saturating_sub(WINDOWS_MAX);
    let window = |it: &Interval| Window { first_ts: it.first.get(), last_ts: it.last.get() };
    Some(Coverage {
        windows: survey.covered[skipped..].iter().map(window).collect(),
        first_number: starts.get(skipped).copied().unwrap_or(0),
        unusable: survey.problems.len() as u32,
    })
}

/// `text` within the size limit, and without the credentials, query and fragment of any URL in it.
fn publishable(text: &str) -> String {
    let bare = |word: &str| {
        let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };
        let end = rest.find(['?', '#']).unwrap_or(rest.len());
        // A secret key may contain slashes, so a colon before the `@` counts too.
        let is_login = |at: &usize| !rest[..*at].contains('/') || rest[..*at].contains(':');
        let start = rest.rfind('@').filter(is_login).map_or(0, |at| at + 1);
        format!("{scheme}://{}", rest.get(start..end).unwrap_or_default())
    };
    let mut text = text.split(' ').map(bare).collect::<Vec<_>>().join(" ");
    while text.len() > TEXT_BYTES_MAX {
        text.pop();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_secret_of_a_url_is_published() {
        for (text, shown) in [
            ("s3://key:se/cret@bucket/a", "s3://bucket/a"),
            ("s3://token@bucket", "s3://bucket"),
            ("az://box/a#sig=secret", "az://box/a"),
            ("PUT https://a.test/b?sig=secret failed", "PUT https://a.test/b failed"),
            ("s3://key:se?cret@bucket", "s3://"),
            ("s3://bucket/team@site", "s3://bucket/team@site"),
            ("/my backups/#1", "/my backups/#1"),
        ] {
            assert_eq!(publishable(text), shown);
        }
        assert_eq!(publishable(&"€".repeat(400)), "€".repeat(341));
    }
}
