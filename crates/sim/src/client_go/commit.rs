//! Commit: the result that the application gets, and the client's background work afterwards.

use bytes::Bytes;
use cribwork_proto::kvrpcpb::{BatchRollbackRequest, CommitRequest, Op};
use futures::FutureExt;
use futures::future::BoxFuture;

use super::prewrite::{Prewrite, Progress};
use super::{GoError, Transaction};

/// The outcome of a commit.
pub(crate) struct CommitOutcome {
    /// The commit timestamp; `None` if the transaction locked nothing.
    pub(crate) result: Result<Option<u64>, GoError>,
    /// The work that client-go does in the background: committing the other keys, or rolling back.
    pub(crate) background: BoxFuture<'static, ()>,
}

impl CommitOutcome {
    fn at_once(result: Result<Option<u64>, GoError>) -> Self {
        Self { result, background: std::future::ready(()).boxed() }
    }
}

impl Transaction {
    pub(crate) async fn commit(self) -> CommitOutcome {
        let checked = |key: &&Bytes| self.mutations[*key].op() == Op::CheckNotExists;
        let locked: Vec<Bytes> =
            self.mutations.keys().filter(|key| !checked(key)).cloned().collect();
        let first = locked.first().or(self.mutations.keys().next());
        let Some(primary) = self.primary.as_ref().or(first).cloned() else {
            return CommitOutcome::at_once(Ok(None));
        };
        let (progress, prewritten) = Prewrite::new(&self, &primary, &locked).run().await;
        if let Err(error) = prewritten {
            return self.fail(error, &progress, &primary, &locked);
        }
        let findings = self.client.findings.clone();
        if locked.is_empty() {
            return CommitOutcome::at_once(Ok(None));
        }
        if progress.one_phase {
            findings.count("one_phase_commits");
            return CommitOutcome::at_once(Ok(Some(progress.one_phase_commit_ts)));
        }
        if progress.async_commit {
            findings.count("async_commits");
            let commit_ts = progress.min_commit_ts;
            return self.succeed(commit_ts, commit_ts, locked);
        }
        tokio::time::sleep(self.options.stall).await;
        let mut rest = locked.clone();
        match self.commit_primary(&primary, &mut rest).await {
            Ok((asked, answered)) => {
                findings.count("two_phase_commits");
                // A 1PC prewrite whose response was lost may have committed before the range was split. client-go then
                // reports a timestamp that no key has, on TiKV too. The history records the true one.
                let commit_ts = if progress.one_phase_unanswered { answered } else { asked };
                self.succeed(commit_ts, asked, rest)
            }
            Err(error) => self.fail(error, &progress, &primary, &locked),
        }
    }

    /// Commits those of `keys` that share a range with the primary, and removes them from `keys`. Returns the commit
    /// timestamp of the request and that of the response.
    async fn commit_primary(
        &self,
        primary: &Bytes,
        keys: &mut Vec<Bytes>,
    ) -> Result<(u64, u64), GoError> {
        let mut call = self.call();
        let mut request = CommitRequest {
            start_version: self.start_ts,
            commit_version: self.client.timestamp(&mut call).await?,
            ..Default::default()
        };
        loop {
            let sent = async {
                loop {
                    let groups = self.client.group(&mut call, keys.clone()).await?;
                    let first = groups.into_iter().find(|(_, batch)| batch.contains(primary));
                    let Some((route, batch)) = first else {
                        return Err(GoError::Failed("the primary has no lock".to_owned()));
                    };
                    request.keys = batch;
                    if let Some(response) = self.client.send(&mut call, &route, &request).await? {
                        return Ok(response);
                    }
                }
            };
            let response = match sent.await {
                Err(error) if call.rpc_errors > 0 => {
                    return Err(GoError::Undetermined(error.to_string()));
                }
                other => other?,
            };
            // Any response clears the undetermined state of earlier RPC errors, even one with a key error.
            match response.error {
                None => {
                    keys.retain(|key| !request.keys.contains(key));
                    return Ok((request.commit_version, response.commit_version));
                }
                Some(error) if error.commit_ts_expired.is_some() => {
                    call.check("readers push the commit timestamp")?;
                    request.commit_version = self.client.timestamp(&mut call).await?;
                }
                Some(error) => return Err((*error).into()),
            }
        }
    }

    /// Reports the commit, then commits `keys` at `commit_version`. Resolvers finish what fails here.
    fn succeed(mut self, commit_ts: u64, commit_version: u64, keys: Vec<Bytes>) -> CommitOutcome {
        self.heartbeat = None;
        let start_version = self.start_ts;
        let request =
            move |keys| CommitRequest { start_version, keys, commit_version, ..Default::default() };
        let background = async move {
            let _ = self.client.send_to_keys(&mut self.call(), keys, request).await;
        };
        CommitOutcome { result: Ok(Some(commit_ts)), background: background.boxed() }
    }

    /// Reports `error`, then rolls the transaction back unless its outcome is unknown.
    fn fail(
        mut self,
        error: GoError,
        progress: &Progress,
        primary: &Bytes,
        locked: &[Bytes],
    ) -> CommitOutcome {
        self.heartbeat = None;
        let findings = &self.client.findings;
        if progress.undetermined || matches!(error, GoError::Undetermined(_)) {
            findings.count("undetermined");
            return CommitOutcome::at_once(Err(GoError::Undetermined(error.to_string())));
        }
        // client-go reports a failure here although no store has rejected a key that decides the outcome: a
        // `CheckNotExists` key failed in a batch of its own, or the client forgot an RPC error when it regrouped its
        // keys. A resolver may commit such a transaction, on TiKV too, so the model's client crashes instead of
        // reporting.
        if progress.may_have_committed(locked) {
            findings.count("unfounded_failures");
            return CommitOutcome::at_once(Err(GoError::Undetermined(error.to_string())));
        }
        if progress.one_phase {
            return CommitOutcome { result: Err(error), background: self.rollback().boxed() };
        }
        let mut keys: Vec<Bytes> = self.mutations.keys().cloned().collect();
        keys.sort_by_key(|key| key != primary);
        let start_version = self.start_ts;
        let request = move |keys| BatchRollbackRequest { context: None, start_version, keys };
        let background = async move {
            let _ = self.client.send_to_keys(&mut self.call(), keys, request).await;
        };
        CommitOutcome { result: Err(error), background: background.boxed() }
    }
}
