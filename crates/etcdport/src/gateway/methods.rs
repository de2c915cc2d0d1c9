//! The gRPC method of each route of the gateway.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost_reflect::MethodDescriptor;

use super::super::call_metrics;

/// The path of the watch stream.
pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// The path of the login, the only method that never needs credentials.
pub(super) const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

/// What the path of a route starts with.
const VERSIONS: [&str; 2] = ["/v3/", "/v3beta/"];

/// Each route without its version, and the path of its gRPC method.
const ROUTES: &[(&str, &str)] = &[
    ("kv/range", "/etcdserverpb.KV/Range"),
    ("kv/put", "/etcdserverpb.KV/Put"),
    ("kv/deleterange", "/etcdserverpb.KV/DeleteRange"),
    ("kv/txn", "/etcdserverpb.KV/Txn"),
    ("kv/compaction", "/etcdserverpb.KV/Compact"),
    ("watch", WATCH),
    ("lease/grant", "/etcdserverpb.Lease/LeaseGrant"),
    ("lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("kv/lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("lease/keepalive", "/etcdserverpb.Lease/LeaseKeepAlive"),
    ("lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("kv/lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("kv/lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("cluster/member/add", "/etcdserverpb.Cluster/MemberAdd"),
    ("cluster/member/remove", "/etcdserverpb.Cluster/MemberRemove"),
    ("cluster/member/update", "/etcdserverpb.Cluster/MemberUpdate"),
    ("cluster/member/list", "/etcdserverpb.Cluster/MemberList"),
    ("cluster/member/promote", "/etcdserverpb.Cluster/MemberPromote"),
    ("maintenance/alarm", "/etcdserverpb.Maintenance/Alarm"),
    ("maintenance/status", "/etcdserverpb.Maintenance/Status"),
    ("maintenance/defragment", "/etcdserverpb.Maintenance/Defragment"),
    ("maintenance/hash", "/etcdserverpb.Maintenance/Hash"),
    ("maintenance/hashkv", "/etcdserverpb.Maintenance/HashKV"),
    ("maintenance/snapshot", "/etcdserverpb.Maintenance/Snapshot"),
    ("maintenance/transfer-leadership", "/etcdserverpb.Maintenance/MoveLeader"),
    ("maintenance/downgrade", "/etcdserverpb.Maintenance/Downgrade"),
    ("auth/enable", "/etcdserverpb.Auth/AuthEnable"),
    ("auth/disable", "/etcdserverpb.Auth/AuthDisable"),
    ("auth/status", "/etcdserverpb.Auth/AuthStatus"),
    ("auth/authenticate", AUTHENTICATE),
    ("auth/user/add", "/etcdserverpb.Auth/UserAdd"),
    ("auth/user/get", "/etcdserverpb.Auth/UserGet"),
    ("auth/user/list", "/etcdserverpb.Auth/UserList"),
    ("auth/user/delete", "/etcdserverpb.Auth/UserDelete"),
    ("auth/user/changepw", "/etcdserverpb.Auth/UserChangePassword"),
    ("auth/user/grant", "/etcdserverpb.Auth/UserGrantRole"),
    ("auth/user/revoke", "/etcdserverpb.Auth/UserRevokeRole"),
    ("auth/role/add", "/etcdserverpb.Auth/RoleAdd"),
    ("auth/role/get", "/etcdserverpb.Auth/RoleGet"),
    ("auth/role/list", "/etcdserverpb.Auth/RoleList"),
    ("auth/role/delete", "/etcdserverpb.Auth/RoleDelete"),
    ("auth/role/grant", "/etcdserverpb.Auth/RoleGrantPermission"),
    ("auth/role/revoke", "/etcdserverpb.Auth/RoleRevokePermission"),
    ("lock/lock", "/v3lockpb.Lock/Lock"),
    ("lock/unlock", "/v3lockpb.Lock/Unlock"),
    ("election/campaign", "/v3electionpb.Election/Campaign"),
    ("election/proclaim", "/v3electionpb.Election/Proclaim"),
    ("election/leader", "/v3electionpb.Election/Leader"),
    ("election/observe", "/v3electionpb.Election/Observe"),
    ("election/resign", "/v3electionpb.Election/Resign"),
];

static METHODS: LazyLock<BTreeMap<&str, Method>> = LazyLock::new(|| {
    let describe = |&(route, path): &(&'static str, &'static str)| {
        let descriptor = call_metrics::METHODS.iter().find(|it| it.0 == path)?.1.clone();
        Some((route, Method { path, descriptor }))
    };
    ROUTES.iter().filter_map(describe).collect()
});

/// A gRPC method.
pub(super) struct Method {
    /// `/package.Service/Method`.
    pub(super) path: &'static str,
    pub(super) descriptor: MethodDescriptor,
}

/// The method that the URL path `path` calls.
pub(super) fn of_route(path: &str) -> Option<&'static Method> {
    METHODS.get(VERSIONS.into_iter().find_map(|version| path.strip_prefix(version))?)
}

/// Every URL path that calls a method, with the path of that method.
pub(super) fn routes() -> impl Iterator<Item = (String, &'static str)> {
    ROUTES
        .iter()
        .flat_map(|&(route, path)| VERSIONS.map(|version| (format!("{version}{route}"), path)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_has_a_method_and_every_method_a_route() {
        assert_eq!(METHODS.len(), ROUTES.len());
        for (path, _) in call_metrics::METHODS.iter() {
            assert!(ROUTES.iter().any(|route| route.1 == path), "{path}");
        }
    }

    #[test]
    fn a_route_needs_a_known_version() {
        let path = |route| of_route(route).map(|method| method.path);
        assert_eq!(path("/v3/watch"), Some(WATCH));
        assert_eq!(path("/v3beta/watch"), Some(WATCH));
        assert_eq!(["/v2/watch", "/watch", "/v3/", "/v3/watch/x"].map(path), [None; 4]);
    }
}
