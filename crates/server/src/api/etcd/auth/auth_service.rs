//! etcd's `Auth` service. Users, roles and the setting `auth` are the cluster's; permissions are the namespace's.

use std::sync::{Arc, Weak};

use cribwork_auth::audit::Outcome;
use cribwork_auth::{AuthMode, Caller, Denied, ROOT, Right, Space, mode_of, token};
use cribwork_proto::cribwork::security::{Grant, Password, UserRole};
use cribwork_proto::etcd::etcdserverpb::auth_server::{Auth, AuthServer};
use cribwork_proto::etcd::etcdserverpb::{self as pb, ResponseHeader};
use cribwork_rpc::ServerError;
use cribwork_types::namespace::Name;
use tonic::{Code, Request, Response, Status};

use super::admission::{AUTH_PATH, in_etcd_terms};
use super::edits::{Action, find_role, find_user, is_root_role};
use super::errors::{Known, status};
use super::permissions;
use crate::api::policy_change::{PolicyChange, refused};
use crate::api::security_service::session_of;
use crate::security::Session;
use crate::security::passwords::Verdict;
use crate::security::policy::{TokenUser, refusal};
use crate::state::NodeState;

/// Size limit of a request. Any client may call `Authenticate`, and those requests wait in a queue.
const REQUEST_BYTES_MAX: usize = 16 * 1024;

type Answer<T> = Result<Response<T>, Status>;

/// The `Auth` service of a namespace's port.
pub(crate) fn service(node: Weak<NodeState>, namespace: Name) -> AuthServer<impl Auth> {
    AuthServer::new(AuthService { node, namespace }).max_decoding_message_size(REQUEST_BYTES_MAX)
}

struct AuthService {
    node: Weak<NodeState>,
    namespace: Name,
}

/// One admitted call.
struct Call {
    node: Arc<NodeState>,
    session: Arc<Session>,
    caller: Caller,
    login: Option<TokenUser>,
    path: String,
    header: Option<ResponseHeader>,
}

impl AuthService {
    fn open<R>(&self, method: &str, request: Request<R>) -> Result<(Call, R), Status> {
        let (_, extensions, message) = request.into_parts();
        let node = self.node.upgrade().ok_or(ServerError::Shutdown)?;
        let header = Some(node.running()?.etcd.api(&self.namespace).header());
        let session = session_of(&extensions)?;
        let own = node.guard.authorizer.caller(&session);
        let caller = extensions.get::<Caller>().unwrap_or(own).clone();
        let (login, path) =
            (extensions.get::<TokenUser>().cloned(), format!("{AUTH_PATH}{method}"));
        Ok((Call { node, session, caller, login, path, header }, message))
    }
}

impl Call {
    fn user(&self) -> &str {
        &self.caller.identity().user
    }

    /// Checks the right `admin` as it is now, which may be long after the call was admitted.
    fn check_admin(&self) -> Result<(), Status> {
        let checked = self.caller.check(&self.path, |rights| rights.check_cluster(Right::Admin));
        checked.map_err(|denied| status(in_etcd_terms(denied.into())))
    }

    /// Repeats the check of a method that needs `admin`. On trial, the first check has audited it already.
    fn recheck_admin(&self) -> Result<(), Status> {
        match self.caller.tenant().is_some_and(|tenant| tenant.is_enforced()) {
            true => self.check_admin(),
            false => Ok(()),
        }
    }

    fn require_tls(&self) -> Result<(), ServerError> {
        match self.session.has_tls() {
            true => Ok(()),
            false => Err(refused(
                "a password needs a connection with TLS",
                "start the nodes with --certs-dir, and connect to an https endpoint with ca.crt",
            )),
        }
    }

    /// The stored form of a new password. An empty one means none.
    async fn hash(&self, text: String, hashed: &str) -> Result<Option<Password>, Status> {
        if !hashed.is_empty() {
            let why = "a hashed password is not supported: send the password itself";
            return Err(status(ServerError::Invalid(why.to_owned())));
        }
        if text.is_empty() {
            return Ok(None);
        }
        self.require_tls().map_err(status)?;
        let hashed = self.node.guard.passwords.hash(self.session.host(), text).await;
        hashed.map(Some).map_err(status)
    }

    /// Audits and makes a change, and returns once every node enforces it.
    async fn change(self, action: Action) -> Result<Option<ResponseHeader>, Status> {
        self.recheck_admin()?;
        let (Self { node, session, caller, login, path, header }, target) = (self, action.target());
        let started = node.guard.authorizer.audit_start(&caller, &path, &target).await;
        let audited = started.map_err(|failed| status(failed.into()))?;
        let changed = PolicyChange { node, session, login }.run_edit(action.into_edit()).await;
        audited.end(if changed.is_ok() { Outcome::Finished } else { Outcome::Failed });
        changed.map(|_| header).map_err(status)
    }

    /// Checks a password, and returns a token.
    async fn log_in(&self, user: &str, text: String) -> Result<String, ServerError> {
        let guard = &self.node.guard;
        if !guard.takes_passwords(&self.session) {
            return Err(Known::AuthNotEnabled.into());
        }
        self.require_tls()?;
        let (verdict, stored) =
            guard.check_password(&self.session, &self.caller, &self.path, user, text).await?;
        match verdict {
            Verdict::Right => stored
                .and_then(|password| token::issue(&password, self.node.runtime.wall_ms()))
                .ok_or_else(|| Known::AuthFailed.into()),
            Verdict::Wrong => Err(Known::AuthFailed.into()),
            Verdict::TooSoon(pause) => Err(refusal(
                Code::ResourceExhausted,
                Denied::CODE,
                "too many wrong passwords for this user",
                &format!("try again in {} s", pause.as_secs() + 1),
            )),
        }
    }
}

/// `names` and `root`, sorted.
fn with_root<'n>(names: impl Iterator<Item = &'n str>) -> Vec<String> {
    let mut names: Vec<String> = names.chain([ROOT]).map(str::to_owned).collect();
    names.sort_unstable();
    names.dedup();
    names
}

#[tonic::async_trait]
impl Auth for AuthService {
    async fn auth_enable(
        &self,
        request: Request<pb::AuthEnableRequest>,
    ) -> Answer<pb::AuthEnableResponse> {
        let (call, _) = self.open("AuthEnable", request)?;
        let header = call.change(Action::SetMode(AuthMode::On)).await?;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Answer<pb::AuthDisableResponse> {
        let (call, _) = self.open("AuthDisable", request)?;
        let header = call.change(Action::SetMode(AuthMode::Off)).await?;
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Answer<pb::AuthStatusResponse> {
        let (call, _) = self.open("AuthStatus", request)?;
        let policy = call.node.guard.policy();
        Ok(Response::new(pb::AuthStatusResponse {
            header: call.header,
            enabled: mode_of(&policy) == AuthMode::On,
            // etcd's starts at 1.
            auth_revision: policy.version.saturating_add(1),
        }))
    }

    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Answer<pb::AuthenticateResponse> {
        let (call, request) = self.open("Authenticate", request)?;
        let token = call.log_in(&request.name, request.password).await.map_err(status)?;
        Ok(Response::new(pb::AuthenticateResponse { header: call.header, token }))
    }

    async fn user_add(
        &self,
        request: Request<pb::AuthUserAddRequest>,
    ) -> Answer<pb::AuthUserAddResponse> {
        let (call, request) = self.open("UserAdd", request)?;
        let password = match request.options.is_some_and(|options| options.no_password) {
            true => None,
            false => call.hash(request.password, &request.hashed_password).await?,
        };
        let header = call.change(Action::AddUser(request.name, password)).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header }))
    }

    async fn user_get(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> Answer<pb::AuthUserGetResponse> {
        let (call, request) = self.open("UserGet", request)?;
        if request.name != call.user() {
            call.check_admin()?;
        }
        let policy = call.node.guard.policy();
        let roles = match request.name.as_str() {
            ROOT => vec![ROOT.to_owned()],
            name => find_user(&policy, name)?.roles.clone(),
        };
        Ok(Response::new(pb::AuthUserGetResponse { header: call.header, roles }))
    }

    async fn user_list(
        &self,
        request: Request<pb::AuthUserListRequest>,
    ) -> Answer<pb::AuthUserListResponse> {
        let (call, _) = self.open("UserList", request)?;
        call.recheck_admin()?;
        let policy = call.node.guard.policy();
        let users = with_root(policy.users.iter().map(|user| user.name.as_str()));
        Ok(Response::new(pb::AuthUserListResponse { header: call.header, users }))
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Answer<pb::AuthUserDeleteResponse> {
        let (call, request) = self.open("UserDelete", request)?;
        let header = call.change(Action::DeleteUser(request.name)).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Answer<pb::AuthUserChangePasswordResponse> {
        let (call, request) = self.open("UserChangePassword", request)?;
        let password = call.hash(request.password, &request.hashed_password).await?;
        let header = call.change(Action::SetPassword(request.name, password)).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Answer<pb::AuthUserGrantRoleResponse> {
        let (call, request) = self.open("UserGrantRole", request)?;
        let member = UserRole { user: request.user, role: request.role };
        let header = call.change(Action::GrantRole(member)).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Answer<pb::AuthUserRevokeRoleResponse> {
        let (call, request) = self.open("UserRevokeRole", request)?;
        let member = UserRole { user: request.name, role: request.role };
        let header = call.change(Action::RevokeRole(member)).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(
        &self,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> Answer<pb::AuthRoleAddResponse> {
        let (call, request) = self.open("RoleAdd", request)?;
        let header = call.change(Action::AddRole(request.name)).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Answer<pb::AuthRoleGetResponse> {
        let (call, request) = self.open("RoleGet", request)?;
        let policy = call.node.guard.policy();
        if !find_user(&policy, call.user()).is_ok_and(|own| own.roles.contains(&request.role)) {
            call.check_admin()?;
        }
        let all =
            [Grant { right: Right::Write.into(), space: Space::Etcd.into(), ..Grant::default() }];
        let grants = match is_root_role(&policy, &request.role) {
            true => &all[..],
            false => &find_role(&policy, &request.role)?.grants[..],
        };
        let of_namespace = |grant: &Grant| permissions::to_permission(&self.namespace, grant);
        let mut perm: Vec<_> = grants.iter().filter_map(of_namespace).collect();
        perm.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(Response::new(pb::AuthRoleGetResponse { header: call.header, perm }))
    }

    async fn role_list(
        &self,
        request: Request<pb::AuthRoleListRequest>,
    ) -> Answer<pb::AuthRoleListResponse> {
        let (call, _) = self.open("RoleList", request)?;
        call.recheck_admin()?;
        let policy = call.node.guard.policy();
        let roles = with_root(policy.roles.iter().map(|role| role.name.as_str()));
        Ok(Response::new(pb::AuthRoleListResponse { header: call.header, roles }))
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Answer<pb::AuthRoleDeleteResponse> {
        let (call, request) = self.open("RoleDelete", request)?;
        let header = call.change(Action::DeleteRole(request.role)).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Answer<pb::AuthRoleGrantPermissionResponse> {
        let (call, request) = self.open("RoleGrantPermission", request)?;
        let permission = request.perm.ok_or(Known::PermissionNotGiven)?;
        let grant = permissions::to_grant(&self.namespace, &permission).map_err(status)?;
        let header = call.change(Action::Grant(request.name, grant)).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Answer<pb::AuthRoleRevokePermissionResponse> {
        let (call, request) = self.open("RoleRevokePermission", request)?;
        let keys = permissions::keys(&self.namespace, &request.key, &request.range_end);
        let header = call.change(Action::Revoke(request.role, keys)).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header }))
    }
}
