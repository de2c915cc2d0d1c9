//! etcd's `Auth` service. It manages the namespace's own users, or the cluster's: see [`Call::own_users`].

use std::sync::Weak;

use cribwork_auth::accounts::AccountTable;
use cribwork_auth::{AuthMode, ROOT, Right, Space, mode_of};
use cribwork_proto::cribwork::namespaces::KeyPermission;
use cribwork_proto::cribwork::security::{Grant, UserRole};
use cribwork_proto::etcd::authpb::Permission;
use cribwork_proto::etcd::authpb::permission::Type;
use cribwork_proto::etcd::etcdserverpb as pb;
use cribwork_proto::etcd::etcdserverpb::auth_server::{Auth, AuthServer};
use cribwork_rpc::ServerError;
use cribwork_types::namespace::Name;
use tonic::{Request, Response, Status};

use super::call::Call;
use super::change::{Change, NewPassword};
use super::edits::{find_role, find_user, is_root_role};
use super::errors::Known;
use super::permissions;
use crate::host::Host;

/// Size limit of a request. Any client may call `Authenticate`, and those requests wait in a queue.
const REQUEST_BYTES_MAX: usize = 16 * 1024;

type Answer<T> = Result<Response<T>, Status>;

/// The `Auth` service of a namespace's port.
pub(crate) fn service(node: Weak<dyn Host>, namespace: Name) -> AuthServer<impl Auth> {
    AuthServer::new(AuthService { node, namespace }).max_decoding_message_size(REQUEST_BYTES_MAX)
}

struct AuthService {
    node: Weak<dyn Host>,
    namespace: Name,
}

impl AuthService {
    fn open<R>(&self, method: &str, request: Request<R>) -> Result<(Call, R), Status> {
        let (_, extensions, message) = request.into_parts();
        let node = self.node.upgrade().ok_or(ServerError::Shutdown)?;
        Ok((Call::new(node, self.namespace.clone(), method, &extensions)?, message))
    }
}

/// The permissions of one of the namespace's own roles. Its members and root may see them.
fn own_role(call: &Call, table: &AccountTable, name: &String) -> Result<Vec<Permission>, Status> {
    let sender = call.users.sender(table)?.and_then(|it| table.user(it.name));
    if !sender.is_some_and(|it| it.roles.contains(name)) {
        call.check_root(table)?;
    }
    let stored = table.role(name).ok_or(Known::RoleNotFound)?.permissions.iter().cloned();
    if name == ROOT {
        let perm_type = Type::Readwrite.into();
        return Ok(vec![Permission { perm_type, key: "".into(), range_end: "\0".into() }]);
    }
    let to_wire =
        |KeyPermission { kind, key, range_end }| Permission { perm_type: kind, key, range_end };
    Ok(stored.map(to_wire).collect())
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
        let header = call.change(Change::Enable).await?;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Answer<pb::AuthDisableResponse> {
        let (call, _) = self.open("AuthDisable", request)?;
        let header = call.change(Change::Disable).await?;
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Answer<pb::AuthStatusResponse> {
        let (call, _) = self.open("AuthStatus", request)?;
        let policy = call.node.guard().policy();
        let (enabled, version) = match call.own_users().await? {
            Some(table) => (table.accounts().enabled, table.accounts().version),
            None => (mode_of(&policy) == AuthMode::On, policy.version),
        };
        Ok(Response::new(pb::AuthStatusResponse {
            header: call.header(),
            enabled,
            // etcd's starts at 1.
            auth_revision: version.saturating_add(1),
        }))
    }

    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Answer<pb::AuthenticateResponse> {
        let (call, request) = self.open("Authenticate", request)?;
        let token = call.log_in(&request.name, request.password).await?;
        Ok(Response::new(pb::AuthenticateResponse { header: call.header(), token }))
    }

    async fn user_add(
        &self,
        request: Request<pb::AuthUserAddRequest>,
    ) -> Answer<pb::AuthUserAddResponse> {
        let (call, request) = self.open("UserAdd", request)?;
        let password = match request.options.is_some_and(|options| options.no_password) {
            true => None,
            false => Some(NewPassword { text: request.password, hashed: request.hashed_password }),
        };
        let header = call.change(Change::AddUser(request.name, password)).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header }))
    }

    async fn user_get(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> Answer<pb::AuthUserGetResponse> {
        let (call, request) = self.open("UserGet", request)?;
        if let Some(table) = call.own_users().await? {
            if call.users.sender(&table)?.is_none_or(|it| it.name != request.name) {
                call.check_root(&table)?;
            }
            let roles = table.user(&request.name).ok_or(Known::UserNotFound)?.roles.clone();
            return Ok(Response::new(pb::AuthUserGetResponse { header: call.header(), roles }));
        }
        if request.name != call.user() {
            call.check_admin()?;
        }
        let policy = call.node.guard().policy();
        let roles = match request.name.as_str() {
            ROOT => vec![ROOT.to_owned()],
            name => find_user(&policy, name)?.roles.clone(),
        };
        Ok(Response::new(pb::AuthUserGetResponse { header: call.header(), roles }))
    }

    async fn user_list(
        &self,
        request: Request<pb::AuthUserListRequest>,
    ) -> Answer<pb::AuthUserListResponse> {
        let (call, _) = self.open("UserList", request)?;
        if let Some(table) = call.own_users().await? {
            call.check_root(&table)?;
            let users = table.accounts().users.iter().map(|it| it.name.clone()).collect();
            return Ok(Response::new(pb::AuthUserListResponse { header: call.header(), users }));
        }
        call.recheck_admin()?;
        let policy = call.node.guard().policy();
        let users = with_root(policy.users.iter().map(|user| user.name.as_str()));
        Ok(Response::new(pb::AuthUserListResponse { header: call.header(), users }))
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Answer<pb::AuthUserDeleteResponse> {
        let (call, request) = self.open("UserDelete", request)?;
        let header = call.change(Change::DeleteUser(request.name)).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Answer<pb::AuthUserChangePasswordResponse> {
        let (call, request) = self.open("UserChangePassword", request)?;
        let password = NewPassword { text: request.password, hashed: request.hashed_password };
        let header = call.change(Change::SetPassword(request.name, password)).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Answer<pb::AuthUserGrantRoleResponse> {
        let (call, request) = self.open("UserGrantRole", request)?;
        let member = UserRole { user: request.user, role: request.role };
        let header = call.change(Change::GrantRole(member)).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Answer<pb::AuthUserRevokeRoleResponse> {
        let (call, request) = self.open("UserRevokeRole", request)?;
        let member = UserRole { user: request.name, role: request.role };
        let header = call.change(Change::RevokeRole(member)).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(
        &self,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> Answer<pb::AuthRoleAddResponse> {
        let (call, request) = self.open("RoleAdd", request)?;
        let header = call.change(Change::AddRole(request.name)).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Answer<pb::AuthRoleGetResponse> {
        let (call, request) = self.open("RoleGet", request)?;
        if let Some(table) = call.own_users().await? {
            let perm = own_role(&call, &table, &request.role)?;
            return Ok(Response::new(pb::AuthRoleGetResponse { header: call.header(), perm }));
        }
        let policy = call.node.guard().policy();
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
        Ok(Response::new(pb::AuthRoleGetResponse { header: call.header(), perm }))
    }

    async fn role_list(
        &self,
        request: Request<pb::AuthRoleListRequest>,
    ) -> Answer<pb::AuthRoleListResponse> {
        let (call, _) = self.open("RoleList", request)?;
        if let Some(table) = call.own_users().await? {
            call.check_root(&table)?;
            let roles = table.accounts().roles.iter().map(|it| it.name.clone()).collect();
            return Ok(Response::new(pb::AuthRoleListResponse { header: call.header(), roles }));
        }
        call.recheck_admin()?;
        let policy = call.node.guard().policy();
        let roles = with_root(policy.roles.iter().map(|role| role.name.as_str()));
        Ok(Response::new(pb::AuthRoleListResponse { header: call.header(), roles }))
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Answer<pb::AuthRoleDeleteResponse> {
        let (call, request) = self.open("RoleDelete", request)?;
        let header = call.change(Change::DeleteRole(request.role)).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Answer<pb::AuthRoleGrantPermissionResponse> {
        let (call, request) = self.open("RoleGrantPermission", request)?;
        let permission = request.perm.ok_or(Known::PermissionNotGiven)?;
        let header = call.change(Change::Grant(request.name, permission)).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Answer<pb::AuthRoleRevokePermissionResponse> {
        let (call, request) = self.open("RoleRevokePermission", request)?;
        let keys =
            Permission { key: request.key, range_end: request.range_end, ..Permission::default() };
        let header = call.change(Change::Revoke(request.role, keys)).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header }))
    }
}
