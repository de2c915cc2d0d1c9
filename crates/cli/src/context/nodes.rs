//! [`Nodes`]: calls the `Inspect` service of all nodes at once.

use std::time::Duration;

use cribwork_client::ClientError;
use cribwork_console::shapes::OpenTxn;
use cribwork_proto::addressee::{Addressed, Addressee};
use cribwork_proto::cribwork::inspect::inspect_client::InspectClient;
use cribwork_proto::cribwork::inspect::{TransactionsRequest, TransactionsResponse};
use cribwork_server::ServerError;
use cribwork_server::health::Prober;
use cribwork_types::limits::MESSAGE_BYTES_MAX;
use cribwork_types::{ClusterId, RuntimeExt, StoreId};
use futures::future::join_all;
use tonic::{Code, Response, Status};

use super::Context;
use crate::output::failure::Failure;

/// Time limit for a node's response to the survey that finds the nodes.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for a read, so that a node that hangs does not hold up the results of the others.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// The nodes that have not left the cluster.
pub(crate) struct Nodes<'c> {
    context: &'c Context,
    prober: Prober,
    cluster: ClusterId,
    /// Stores and their addresses.
    members: Vec<(u64, String)>,
}

/// The outcome of one call on all nodes.
pub(crate) struct Answers<M> {
    pub(crate) responses: Vec<M>,
    /// By store.
    pub(crate) failures: Vec<(u64, Failure)>,
}

impl Answers<TransactionsResponse> {
    pub(crate) fn open(&self, now_ms: u64) -> Vec<OpenTxn<u64>> {
        OpenTxn::list(&self.responses.iter().collect::<Vec<_>>(), now_ms).0
    }
}

impl<'c> Nodes<'c> {
    /// Finds the nodes, with or without a quorum.
    pub(crate) async fn find(context: &'c Context) -> Result<Self, Failure> {
        let (prober, endpoints) = (context.prober(), context.options().endpoints);
        let left = context.time_left(context.global.timeout());
        let survey = prober.survey(&endpoints, SURVEY_TIMEOUT, left).await;
        let (cluster, nodes) = match survey.cluster() {
            Some(cluster) => (cluster, survey.nodes()),
            // The admin client waits longer for a busy node, and reports a missing right.
            None => {
                let admin = context.admin();
                (admin.status().await?.cluster_id, admin.nodes().await?)
            }
        };
        let mut members = Vec::new();
        for node in nodes.into_iter().filter(|node| node.state != "decommissioned") {
            // An endpoint may reach a node whose advertised address does not.
            let is_lost = survey.store_at(&node.address) != Some(node.store);
            let report = survey.report(node.store).filter(|_| is_lost);
            let reached = survey.members().find(|(_, it)| Some(*it) == report);
            members.push((node.store, reached.map_or(node.address, |(it, _)| it.to_owned())));
        }
        Ok(Self { context, prober, cluster: ClusterId(cluster), members })
    }

    /// Makes `call` on every node, and waits for at most `limit`.
    pub(crate) async fn ask<M: Send, F>(
        &self,
        limit: Duration,
        call: impl Fn(InspectClient<Addressed>) -> F + Sync,
    ) -> Answers<M>
    where
        F: Future<Output = Result<Response<M>, Status>> + Send,
    {
        let (limit, call, prober) = (self.context.time_left(limit), &call, &self.prober);
        let mut calls = Vec::new();
        for (store, address) in &self.members {
            let addressee = Addressee::store(self.cluster, StoreId(*store));
            calls.push(self.context.runtime.timeout(limit, async move {
                let client = inspect(prober, address, addressee).await?;
                Ok::<M, Failure>(call(client).await.map_err(refusal)?.into_inner())
            }));
        }
        let mut answers = Answers { responses: Vec::new(), failures: Vec::new() };
        for ((store, _), outcome) in self.members.iter().zip(join_all(calls).await) {
            match outcome {
                Ok(Ok(response)) => answers.responses.push(response),
                Ok(Err(failure)) => answers.failures.push((*store, failure)),
                Err(_) => {
                    let why = format!("store {store} did not respond");
                    let error = ClientError::Timeout { what: "the request", why };
                    answers.failures.push((*store, error.into()));
                }
            }
        }
        answers
    }

    /// The lock waits and the open transactions of every node.
    pub(crate) async fn transactions(&self) -> Answers<TransactionsResponse> {
        self.ask(READ_TIMEOUT, |mut node| async move {
            node.transactions(TransactionsRequest { with_open: true }).await
        })
        .await
    }
}

/// A client of the node at `address`, which a survey has reached.
pub(crate) async fn inspect(
    prober: &Prober,
    address: &str,
    addressee: Addressee,
) -> Result<InspectClient<Addressed>, ServerError> {
    let client = InspectClient::new(prober.channel(address, addressee).await?);
    Ok(client.max_decoding_message_size(MESSAGE_BYTES_MAX))
}

fn refusal(status: Status) -> Failure {
    match status.code() {
        Code::Unimplemented => {
            Failure::new("CW-CLI-OLD-NODE", "the node runs an older build", "upgrade it")
        }
        _ => ServerError::from(status).into(),
    }
}
