//! The `Namespaces` service, which backups and imports use.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_auth::{Access, Caller, Space};
use cribwork_namespace::limits::page_bytes;
use cribwork_namespace::{
    Change, Failure, FailureKind, Position, Reply, Request as Call, State, counted_bytes,
    next_page, used_bytes,
};
use cribwork_proto::cribwork::namespaces::import_request::Step;
use cribwork_proto::cribwork::namespaces::namespaces_server::Namespaces;
use cribwork_proto::cribwork::namespaces::users_request::Action;
use cribwork_proto::cribwork::namespaces::{
    self as wire, ExportRequest, ExportResponse, HistoryRequest, HistoryResponse, HoldRequest,
    ImportRequest, LeasesRequest, LeasesResponse, ListRequest, ListResponse, Pair, Summary,
    UsersRequest, UsersResponse,
};
use cribwork_proto::etcd::cribwork::relay::HeadStatus;
use cribwork_proto::etcd::etcdserverpb::AlarmType;
use cribwork_types::namespace::{DELETION_PREFIX, Name, area};
use cribwork_types::{FeatureLevel, KeyRange, RuntimeExt};
use futures::future::join_all;
use prost::Message;
use tonic::{Request, Response, Status};

use super::HEALTH_TIMEOUT;
use crate::client::{Client, Users, split_status};
use crate::errors::{invalid, no_leader, status, unexpected};
use crate::head::Heads;
use crate::reply_memory::{COPIES, ReplyMemory};

/// The delay of a response to an import that waits for the purge. It paces the caller, which asks again at once.
const PURGE_PAUSE: Duration = Duration::from_millis(200);

/// Serves `cribwork.namespaces.Namespaces`.
#[derive(Clone)]
pub struct NamespacesApi(pub(crate) Arc<Heads>);

/// As the etcd port responds, except that limits which no retry passes are told from overload.
fn failed(failure: Failure) -> Status {
    status(match failure.kind {
        FailureKind::NoSpace | FailureKind::OverLimit => {
            Failure { kind: FailureKind::Precondition, ..failure }
        }
        _ => failure,
    })
}

fn respond<T>(result: Result<T, Failure>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(failed)
}

/// False for a namespace that has never been written to.
fn is_used(it: &Summary) -> bool {
    it.revision > 1
        || !it.alarms.is_empty()
        || it.leases > 0
        || it.own_users
        || !it.importing.is_empty()
}

/// True for a namespace that has been emptied, and not written to since.
fn is_emptied(it: &Summary) -> bool {
    it.revision == it.opened && it.keys == 0 && it.leases == 0 && !it.own_users
}

fn is_deleted(it: &Summary) -> bool {
    it.imported.starts_with(DELETION_PREFIX) && is_emptied(it)
}

fn change(Change { key, value, version, time_ms, .. }: Change) -> wire::Change {
    let it = version.unwrap_or_default();
    let pair = Pair {
        key,
        value,
        create_revision: it.create_revision,
        mod_revision: it.mod_revision,
        version: it.version,
        lease: it.lease,
        lease_ttl: it.lease_ttl,
    };
    wire::Change { pair: Some(pair), deleted: it.version == 0, time_ms }
}

impl NamespacesApi {
    fn summary(&self, name: &Name, (state, head): (State, HeadStatus)) -> Summary {
        let quota = self.0.context.settings().map(|it| it.index_bytes_max);
        let counted_bytes = counted_bytes(&state);
        let kinds = [AlarmType::Nospace, AlarmType::Corrupt].into_iter();
        let raised = kinds.filter(|kind| state.alarms.iter().any(|it| it.kind == *kind as i32));
        Summary {
            alarms: raised.map(|kind| kind.as_str_name().to_owned()).collect(),
            used_bytes: used_bytes(&state),
            name: name.to_string(),
            revision: state.revision,
            compacted: state.compacted,
            keys: state.keys,
            leases: state.leases,
            index_bytes: state.index_bytes,
            data_bytes: state.data_bytes,
            head: head.range,
            leader: head.store,
            counted_bytes,
            quota_bytes: quota.unwrap_or(0),
            full: quota.is_some_and(|quota| counted_bytes > quota),
            held_bytes: state.held_bytes,
            opened: state.opened,
            accounts_version: state.accounts_version,
            own_users: state.own_users,
            auth_enabled: state.auth_enabled,
            clearing: state.clearing.is_some(),
            importing: state.importing,
            imported: state.imported,
        }
    }

    /// The used namespaces whose heads this store leads, without the deleted ones.
    pub(crate) fn led(&self) -> Vec<Summary> {
        let store = self.0.context.parts.store.get();
        let summaries = self.0.context.led_heads().into_iter().map(|(name, range, state)| {
            let head = HeadStatus { range: range.get(), store, ..HeadStatus::default() };
            self.summary(&name, (state, head))
        });
        summaries.filter(|it| is_used(it) && !is_deleted(it)).collect()
    }

    fn client<T>(&self, request: &Request<T>, name: &str) -> Result<Client, Failure> {
        let name: Name = name.parse().map_err(invalid)?;
        let client = Client::detached(&self.0, &name).on_behalf(request);
        client.check("/cribwork.namespaces.Namespaces", Access::Read, &KeyRange::all())?;
        Ok(client)
    }

    /// As [`Self::client`], but fails if the namespace has no head, which any call would create permanently.
    async fn existing<T>(&self, request: &Request<T>, name: &str) -> Result<Client, Failure> {
        let client = self.client(request, name)?;
        let (parts, start) = (client.parts(), client.name.start());
        let local = parts.multi.replica_for_key(start);
        if local.is_none_or(|it| it.descriptor().span.start != *start) {
            let located =
                parts.runtime.timeout(HEALTH_TIMEOUT, parts.directory.locate(start)).await;
            if located.map_err(no_leader)?.map_err(no_leader)?.span.start != *start {
                // The directory learns of a split late, so the caller may try again.
                let why = format!("namespace {name} does not exist, or has only just been created");
                return Err(Failure::new(FailureKind::Unavailable, why));
            }
        }
        Ok(client)
    }

    /// The namespaces that have a head. Each lookup skips all ranges of one namespace but the last.
    async fn names(&self) -> Result<Vec<Name>, Failure> {
        let (parts, mut names, mut key) = (&self.0.context.parts, Vec::new(), area().start);
        // The directory learns of a split late, so the local replicas count too.
        let local = parts.multi.replicas();
        names.extend(local.iter().filter_map(|it| Name::of_head(&it.descriptor().span.start)));
        while area().contains(&key) {
            let located = parts.runtime.timeout(HEALTH_TIMEOUT, parts.directory.locate(&key)).await;
            key = located.map_err(no_leader)?.map_err(no_leader)?.span.end;
            if let Some(name) = Name::of_head(&key) {
                key = [name.prefix(), &[u8::MAX]].concat().into();
                names.push(name);
            }
        }
        names.sort();
        names.dedup();
        Ok(names)
    }

    async fn summaries(&self, caller: Option<&Caller>) -> Result<ListResponse, Failure> {
        let (tenant, mut namespaces) = (caller.and_then(Caller::tenant), Vec::new());
        let mut hidden = Vec::new();
        for name in self.names().await? {
            let (start, end) = (format!("{name}/"), format!("{name}0"));
            let rights = tenant.as_ref().and_then(|tenant| tenant.restriction());
            if rights.is_some_and(|it| {
                it.check_span(Access::Read, Space::Etcd, start.as_bytes(), end.as_bytes()).is_err()
            }) {
                hidden.push(self.may_hold_data(name));
                continue;
            }
            let found = self.summary(&name, Client::detached(&self.0, &name).status().await?);
            namespaces.extend(is_used(&found).then_some(found));
        }
        let hidden = join_all(hidden).await.into_iter().map(u64::from).sum();
        Ok(ListResponse { namespaces, hidden: Some(hidden) })
    }

    /// Also true if the namespace does not answer, because that must not fail the list of a user who cannot read it.
    async fn may_hold_data(&self, name: Name) -> bool {
        let client = Client::detached(&self.0, &name);
        let Ok(Ok(status)) = client.parts().runtime.timeout(HEALTH_TIMEOUT, client.status()).await
        else {
            return true;
        };
        let found = self.summary(&name, status);
        is_used(&found) && !is_emptied(&found)
    }

    async fn import_step(&self, request: &Request<ImportRequest>) -> Result<Summary, Failure> {
        let (import, parts) = (request.get_ref(), &self.0.context.parts);
        let client = match import.step {
            Some(Step::Clear(_)) => {
                let client = self.existing(request, &import.namespace).await?;
                // An older leader would open the namespace at a lower revision.
                let unknown = || no_leader("the cluster's feature level is not known yet");
                if parts.multi.features().ok_or_else(unknown)? < FeatureLevel::RESTORE {
                    let why =
                        "emptying a namespace needs all nodes upgraded, and hold_features off";
                    return Err(Failure::new(FailureKind::Precondition, why));
                }
                client
            }
            _ => self.client(request, &import.namespace)?,
        };
        if matches!(import.step, Some(Step::Accounts(_))) {
            client.check_accounts_supported()?;
        }
        client.check_keeps_users(import).await?;
        let status = split_status(client.call(Call::Import(import.clone())).await?)?;
        if status.0.clearing.as_ref().is_some_and(|it| it.next.is_empty()) {
            parts.runtime.sleep(PURGE_PAUSE).await;
        }
        Ok(self.summary(&client.name, status))
    }
}

async fn history(
    client: Client,
    request: &HistoryRequest,
) -> Result<Response<HistoryResponse>, Failure> {
    let HistoryRequest { after, until, page, .. } = request;
    let from = match page.is_empty() {
        true => Position { revision: after.saturating_add(1), sequence: 0 },
        false => Position::decode(page.clone())
            .map_err(|_| invalid("the page is not from a response"))?,
    };
    if *until > client.state().await?.revision {
        return Err(FailureKind::FutureRevision.into());
    }
    if from.revision > *until {
        return Ok(Response::new(HistoryResponse::default()));
    }
    if from.revision < 1 {
        return Err(FailureKind::Compacted.into());
    }
    let (memory, mut requester) = (ReplyMemory::new(client.admission()), client.requester());
    requester.is_background = true;
    memory.reserve(&requester, COPIES * page_bytes()).await?;
    let page = client.log().read(&client.name, from, *until, &[KeyRange::all()]).await?;
    // The revision at which an import has opened the namespace has no changes that would explain its pairs.
    if client.state().await?.floor > from.revision - i64::from(from.sequence == 0) {
        return Err(FailureKind::Compacted.into());
    }
    let next = page.next.filter(|next| next.revision <= *until);
    let next = next.map_or(Bytes::new(), |next| next.encode_to_vec().into());
    Ok(memory
        .respond(HistoryResponse { changes: page.changes.into_iter().map(change).collect(), next }))
}

#[tonic::async_trait]
impl Namespaces for NamespacesApi {
    async fn list(&self, request: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        respond(self.summaries(request.extensions().get()).await)
    }

    async fn hold(&self, request: Request<HoldRequest>) -> Result<Response<Summary>, Status> {
        let held = async {
            let client = self.existing(&request, &request.get_ref().namespace).await?;
            let answer = client.call(Call::Hold(request.get_ref().clone())).await?;
            Ok(self.summary(&client.name, split_status(answer)?))
        };
        respond(held.await)
    }

    async fn export(
        &self,
        request: Request<ExportRequest>,
    ) -> Result<Response<ExportResponse>, Status> {
        let page = async {
            let client = self.existing(&request, &request.get_ref().namespace).await?;
            let (answer, memory) =
                client.call_counted(Call::Export(request.get_ref().clone())).await?;
            match answer.reply {
                Some(Reply::Export(page)) => Ok(memory.respond(page)),
                _ => Err(unexpected()),
            }
        };
        page.await.map_err(failed)
    }

    async fn history(
        &self,
        request: Request<HistoryRequest>,
    ) -> Result<Response<HistoryResponse>, Status> {
        let client = self.existing(&request, &request.get_ref().namespace).await.map_err(failed)?;
        history(client, request.get_ref()).await.map_err(failed)
    }

    async fn leases(
        &self,
        request: Request<LeasesRequest>,
    ) -> Result<Response<LeasesResponse>, Status> {
        let page = async {
            let client = self.existing(&request, &request.get_ref().namespace).await?;
            match client.call(Call::Leases(next_page(&request.get_ref().page)?)).await?.reply {
                Some(Reply::Leases(page)) => Ok(page),
                _ => Err(unexpected()),
            }
        };
        respond(page.await)
    }

    async fn users(
        &self,
        request: Request<UsersRequest>,
    ) -> Result<Response<UsersResponse>, Status> {
        let UsersRequest { namespace, action } = request.get_ref();
        let action = Action::try_from(*action).map_err(|it| status(invalid(it)))?;
        let client = match action {
            Action::Own => self.client(&request, namespace),
            _ => self.existing(&request, namespace).await,
        };
        let client = client.map_err(status)?;
        if action != Action::Read {
            Users(client.clone()).reset(action).await?;
        }
        let accounts = Some(client.export_accounts().await.map_err(status)?);
        Ok(Response::new(UsersResponse { accounts, redacted: client.lacks_admin() }))
    }

    async fn import(&self, request: Request<ImportRequest>) -> Result<Response<Summary>, Status> {
        respond(self.import_step(&request).await)
    }
}
