//! Takes the permit that each call needs, on the node that has received it.

use std::pin::pin;
use std::sync::Arc;

use cribwork_kv::trace::Stage;
use cribwork_namespace::{Answer, Failure, Request};
use cribwork_rpc::admission::{Admission, Lane, Permit, Requester, SenderName};

use super::{Client, Source};
use crate::admission::{in_task, lane_of};
use crate::errors::refused;
use crate::reply_memory::ReplyMemory;
use crate::route::Operation;

impl Client {
    pub(crate) fn admission(&self) -> &Arc<Admission> {
        &self.log().router.admission
    }

    /// For calls that release a lock or pass it on. They do not queue.
    pub(crate) fn ending(self) -> Self {
        Self { is_ending: true, ..self }
    }

    /// For a stream, which ends with its client, and for work that must also be done after the caller has left.
    pub(crate) fn without_deadline(mut self) -> Self {
        if let Some(requester) = &mut self.requester {
            requester.deadline = None;
        }
        self
    }

    /// Whose share the caller uses. The port knows the cluster's users, but not those of the namespace.
    pub(crate) fn requester(&self) -> Requester {
        let Some(mut requester) = self.requester.clone() else {
            return self.admission().own_requester();
        };
        if let Ok(Some(user)) = self.user(&self.hub.accounts.table()) {
            let name = SenderName::User(format!("{}/{}", self.name, user.name));
            requester.sender = self.admission().sender(name);
        }
        requester
    }

    /// As [`Client::requester`]. Backups, snapshots, hashes and imports yield to other requests.
    pub(super) fn requester_of(&self, request: &Request) -> Requester {
        let mut requester = self.requester();
        requester.is_background |= matches!(request, Request::Export(_) | Request::Import(_));
        requester
    }

    pub(super) async fn admit(
        &self,
        requester: &Requester,
        request: &Request,
    ) -> Result<Permit, Failure> {
        let lane = if self.is_ending { Lane::Ending } else { lane_of(request) };
        let admitted = pin!(self.admission().admit(requester, lane, request.encoded_len()));
        Stage::Admission.wait(admitted).await.map_err(refused)
    }

    /// As [`ReplyMemory::reserve`], for a caller that may be a stream.
    pub(crate) async fn reserve(
        &self,
        memory: &Arc<ReplyMemory>,
        requester: Requester,
        bytes: usize,
    ) -> Result<(), Failure> {
        let memory = memory.clone();
        let work = async move { memory.reserve(&requester, bytes).await };
        in_task(self.parts().runtime.clone(), work).await
    }

    /// Runs a request without checking rights. The answer may lack values.
    pub(super) fn ask(
        &self,
        operation: &Operation,
    ) -> impl Future<Output = Result<Answer, Failure>> {
        self.ask_from(self.source, operation)
    }

    pub(super) async fn ask_from(
        &self,
        source: Source,
        operation: &Operation,
    ) -> Result<Answer, Failure> {
        let requester = self.requester_of(&operation.request);
        let mut permit = self.admit(&requester, &operation.request).await?;
        let answer = Box::pin(self.dispatch(source, operation, &mut permit)).await?;
        permit.finish();
        Ok(answer)
    }
}
