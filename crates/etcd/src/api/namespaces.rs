//! The `Namespaces` service, which backups and imports use.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_auth::{Access, Caller, Space};
use cribwork_namespace::{
    Change, Failure, FailureKind, Position, Reply, Request as Call, State, next_page,
};
use cribwork_proto::cribwork::namespaces::namespaces_server::Namespaces;
use cribwork_proto::cribwork::namespaces::{
    self as wire, ExportRequest, ExportResponse, HistoryRequest, HistoryResponse, HoldRequest,
    ImportRequest, LeasesRequest, LeasesResponse, ListRequest, ListResponse, Pair, Summary,
};
use cribwork_proto::etcd::cribwork::relay::HeadStatus;
use cribwork_types::namespace::{Name, area};
use cribwork_types::{KeyRange, RuntimeExt};
use prost::Message;
use tonic::{Request, Response, Status};

use super::HEALTH_TIMEOUT;
use crate::client::{Client, split_status};
use crate::errors::{invalid, no_leader, unexpected};
use crate::head::Heads;

/// Serves `cribwork.namespaces.Namespaces`.
#[derive(Clone)]
pub struct NamespacesApi(pub(crate) Arc<Heads>);

/// As the etcd port responds, except that limits which no retry passes are told from overload.
fn respond<T>(result: Result<T, Failure>) -> Result<Response<T>, Status> {
    super::kv::respond(result.map_err(|failure| match failure.kind {
        FailureKind::NoSpace | FailureKind::OverLimit => {
            Failure { kind: FailureKind::Precondition, ..failure }
        }
        _ => failure,
    }))
}

fn summary(name: &Name, (state, head): (State, HeadStatus)) -> Summary {
    let State {
        revision,
        compacted,
        importing,
        imported,
        keys,
        leases,
        index_bytes,
        data_bytes,
        ..
    } = state;
    let (name, head, leader) = (name.to_string(), head.range, head.store);
    Summary {
        name,
        revision,
        compacted,
        importing,
        imported,
        keys,
        leases,
        index_bytes,
        data_bytes,
        head,
        leader,
    }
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
        for name in self.names().await? {
            let (start, end) = (format!("{name}/"), format!("{name}0"));
            let rights = tenant.as_ref().and_then(|tenant| tenant.restriction());
            if rights.is_some_and(|it| {
                it.check_span(Access::Read, Space::Etcd, start.as_bytes(), end.as_bytes()).is_err()
            }) {
                continue;
            }
            let found = summary(&name, Client::detached(&self.0, &name).status().await?);
            let is_used = found.revision > 1 || found.leases > 0 || !found.importing.is_empty();
            namespaces.extend(is_used.then_some(found));
        }
        Ok(ListResponse { namespaces })
    }
}

async fn history(client: Client, request: &HistoryRequest) -> Result<HistoryResponse, Failure> {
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
        return Ok(HistoryResponse::default());
    }
    if from.revision < 1 {
        return Err(FailureKind::Compacted.into());
    }
    let page = client.log().read(&client.name, from, *until, &[KeyRange::all()]).await?;
    // The revision at which an import has opened the namespace has no changes that would explain its pairs.
    if client.state().await?.floor > from.revision - i64::from(from.sequence == 0) {
        return Err(FailureKind::Compacted.into());
    }
    let next = page.next.filter(|next| next.revision <= *until);
    let next = next.map_or(Bytes::new(), |next| next.encode_to_vec().into());
    Ok(HistoryResponse { changes: page.changes.into_iter().map(change).collect(), next })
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
            Ok(summary(&client.name, split_status(answer)?))
        };
        respond(held.await)
    }

    async fn export(
        &self,
        request: Request<ExportRequest>,
    ) -> Result<Response<ExportResponse>, Status> {
        let page = async {
            let client = self.existing(&request, &request.get_ref().namespace).await?;
            match client.call(Call::Export(request.get_ref().clone())).await?.reply {
                Some(Reply::Export(page)) => Ok(page),
                _ => Err(unexpected()),
            }
        };
        respond(page.await)
    }

    async fn history(
        &self,
        request: Request<HistoryRequest>,
    ) -> Result<Response<HistoryResponse>, Status> {
        let client = self.existing(&request, &request.get_ref().namespace).await;
        respond(async { history(client?, request.get_ref()).await }.await)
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

    async fn import(&self, request: Request<ImportRequest>) -> Result<Response<Summary>, Status> {
        let imported = async {
            let client = self.client(&request, &request.get_ref().namespace)?;
            let answer = client.call(Call::Import(request.get_ref().clone())).await?;
            Ok(summary(&client.name, split_status(answer)?))
        };
        respond(imported.await)
    }
}
