//! The services `Security`, for operators, and `Policies`, between nodes; and the cluster settings `tls` and `auth`.

use std::sync::{Arc, Weak};
use std::time::Duration;

use cribwork_auth::change::set_password;
use cribwork_pd::{ExternalSetting, is_forwarded};
use cribwork_proto::cribwork::admin::Setting;
use cribwork_proto::cribwork::security::change_request::Change;
use cribwork_proto::cribwork::security::policies_server::Policies;
use cribwork_proto::cribwork::security::security_server::Security;
use cribwork_proto::cribwork::security::{
    ChangeRequest, CommitRequest, GetPolicyRequest, ImportPolicyRequest, ImportPolicyResponse,
    InstallRequest, NodeSecurity, Policy, SetPasswordRequest, SetPasswordResponse, WhoAmIRequest,
    WhoAmIResponse,
};
use cribwork_rpc::ServerError;
use cribwork_security::policy::{
    id_of, level_name, mode_name, parse_level, parse_mode, without_secrets,
};
use cribwork_security::{Edit, connect_tls, session_of};
use cribwork_types::RuntimeExt;
use futures::future::join_all;
use tonic::{Extensions, Request, Response, Status};

use super::policy_change::PolicyChange;
use crate::state::NodeState;

/// Timeout of the handshakes that an `Install` call requests.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
const TLS_MEANING: &str = "Which traffic must use TLS: off, accept, peers (between nodes) or required (all). A node's --tls flag holds if it is stricter.";
const AUTH_MEANING: &str = "Whether users need rights: off, trial (calls that lack one are logged, and run) or on. It needs tls at peers or above.";

#[derive(Clone)]
pub(crate) struct SecurityService(pub(crate) Weak<NodeState>);

impl SecurityService {
    fn node(&self) -> Result<Arc<NodeState>, ServerError> {
        self.0.upgrade().ok_or(ServerError::Shutdown)
    }

    fn request_of(&self, caller: &Extensions) -> Result<PolicyChange, ServerError> {
        Ok(PolicyChange { node: self.node()?, session: session_of(caller)?, login: None })
    }

    async fn make(&self, caller: &Extensions, change: Change) -> Result<Policy, ServerError> {
        self.request_of(caller)?.run(change).await.map(without_secrets)
    }
}

#[tonic::async_trait]
impl Security for SecurityService {
    async fn who_am_i(
        &self,
        request: Request<WhoAmIRequest>,
    ) -> Result<Response<WhoAmIResponse>, Status> {
        let session = session_of(request.extensions())?;
        let certificate = session.certificate().map(|certificate| &certificate.info);
        let table = self.node()?.guard.authorizer.authority.table();
        let (account, grants) = table.describe(session.user()).unzip();
        Ok(Response::new(WhoAmIResponse {
            user: session.user().to_owned(),
            tls: session.has_tls(),
            auth: table.mode().into(),
            account,
            grants: grants.unwrap_or_default(),
            certificate: certificate.map(id_of),
            expires: session.certificate().map(|it| it.expiry.date()).unwrap_or_default(),
        }))
    }

    async fn get_policy(&self, _: Request<GetPolicyRequest>) -> Result<Response<Policy>, Status> {
        Ok(Response::new(without_secrets(Policy::clone(&self.node()?.guard.policy()))))
    }

    async fn change(&self, request: Request<ChangeRequest>) -> Result<Response<Policy>, Status> {
        let (_, caller, request) = request.into_parts();
        let missing = || ServerError::Invalid("the request names no change".to_owned());
        Ok(Response::new(self.make(&caller, request.change.ok_or_else(missing)?).await?))
    }

    async fn export_policy(
        &self,
        request: Request<GetPolicyRequest>,
    ) -> Result<Response<Policy>, Status> {
        let call = self.request_of(request.extensions())?;
        Ok(Response::new(call.export().await?))
    }

    async fn import_policy(
        &self,
        request: Request<ImportPolicyRequest>,
    ) -> Result<Response<ImportPolicyResponse>, Status> {
        let (_, caller, request) = request.into_parts();
        self.request_of(&caller)?.run_import(request).await?;
        Ok(Response::new(ImportPolicyResponse {}))
    }

    async fn set_password(
        &self,
        request: Request<SetPasswordRequest>,
    ) -> Result<Response<SetPasswordResponse>, Status> {
        let (_, caller, SetPasswordRequest { user, password }) = request.into_parts();
        let call = self.request_of(&caller)?;
        if !call.session.has_tls() {
            let why = "a password needs a connection with TLS";
            return Err(ServerError::Invalid(why.to_owned()).into());
        }
        let hash = match password.is_empty() {
            true => None,
            false => {
                Some(call.node.guard.passwords.hash(call.session.host().into(), password).await?)
            }
        };
        let edit = Edit {
            needs_peers: hash.is_some(),
            is_removal: false,
            apply: Box::new(move |policy: &Policy| {
                let mut next = policy.clone();
                set_password(&mut next, &user, hash.clone())?;
                Ok(next)
            }),
        };
        call.run_edit(edit).await?;
        Ok(Response::new(SetPasswordResponse {}))
    }
}

/// A cluster setting that is a part of the security policy.
pub(crate) enum PolicySetting {
    Tls(SecurityService),
    Auth(SecurityService),
}

#[tonic::async_trait]
impl ExternalSetting for PolicySetting {
    fn key(&self) -> &'static str {
        match self {
            Self::Tls(_) => "tls",
            Self::Auth(_) => "auth",
        }
    }

    fn get(&self) -> Result<Setting, ServerError> {
        let (value, meaning) = match self {
            Self::Tls(it) => (level_name(it.node()?.guard.level()), TLS_MEANING),
            Self::Auth(it) => (mode_name(it.node()?.guard.authorizer.mode()), AUTH_MEANING),
        };
        let (key, value, meaning) = (self.key().into(), value.into(), meaning.into());
        Ok(Setting { key, value, meaning, is_default: None })
    }

    async fn set(&self, caller: &Extensions, value: &str) -> Result<(), ServerError> {
        let (service, change) = match self {
            Self::Tls(it) => (it, Change::Tls(parse_level(value)?.into())),
            Self::Auth(it) => (it, Change::Auth(parse_mode(value)?.into())),
        };
        service.make(caller, change).await.map(drop)
    }
}

#[tonic::async_trait]
impl Policies for SecurityService {
    async fn commit(&self, request: Request<CommitRequest>) -> Result<Response<Policy>, Status> {
        let (node, was_forwarded) = (self.node()?, is_forwarded(&request));
        node.check_cluster(request.get_ref().cluster_id)?;
        let pd = &node.running()?.pd;
        Ok(Response::new(pd.serve_commit_policy(request.into_inner(), was_forwarded).await?))
    }

    async fn install(
        &self,
        request: Request<InstallRequest>,
    ) -> Result<Response<NodeSecurity>, Status> {
        let (node, InstallRequest { cluster_id, policy, probe }) =
            (self.node()?, request.into_inner());
        node.check_cluster(cluster_id)?;
        if let Some(policy) = policy {
            node.guard.install(&node.records, policy)?;
        }
        // Only the addresses of stores, so that a caller cannot make the node connect elsewhere.
        let mut stores = node.addresses.members();
        stores.retain(|store| probe.contains(&store.address));
        let handshakes = stores.into_iter().map(|store| try_handshake(&node, store.address));
        let failure = join_all(handshakes).await.into_iter().find_map(Result::err);
        let probe_failure = failure.unwrap_or_default();
        Ok(Response::new(NodeSecurity { probe_failure, ..node.guard.describe() }))
    }
}

async fn try_handshake(node: &NodeState, address: String) -> Result<(), String> {
    let connecting = connect_tls(node.guard.clone(), address.clone());
    match node.runtime.timeout(PROBE_TIMEOUT, connecting).await {
        Ok(connected) => connected.map(drop).map_err(|error| error.to_string()),
        Err(timed_out) => Err(format!("{address}: {timed_out}")),
    }
}
