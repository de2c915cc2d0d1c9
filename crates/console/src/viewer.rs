//! [`Viewer`]: the user of an admitted request.

use axum::extract::FromRequestParts;
use cribwork_auth::{ANONYMOUS, Access, AuthMode, Caller, Right, Rights, Space};
use cribwork_proto::keyspace::Scope;
use cribwork_server::{LocalChannel, NodeHandle};
use cribwork_types::keyspace::KeyspaceId;
use http::request::Parts;

use crate::error::ApiError;

/// What a console offers while `auth` is not on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Profile {
    /// Neither stored data nor changes.
    Node,
    /// Stored data, to clients on the loopback interface.
    Dev,
    /// Everything.
    Demo,
}

impl Profile {
    /// The profile that applies to one client.
    pub(crate) fn for_client(self, is_local: bool) -> Self {
        if self == Self::Dev && !is_local { Self::Node } else { self }
    }
}

/// The user of a request that has passed its route's rule, and the node that serves it. Handlers take it as an argument.
#[derive(Clone)]
pub struct Viewer {
    node: NodeHandle,
    caller: Caller,
    profile: Profile,
}

impl Viewer {
    pub(crate) fn new(node: NodeHandle, caller: Caller, profile: Profile) -> Self {
        Self { node, caller, profile }
    }

    /// The node that serves this request. In the demo, the next request may have another.
    pub fn node(&self) -> &NodeHandle {
        &self.node
    }

    /// The user's name.
    pub fn user(&self) -> &str {
        &self.caller.identity().user
    }

    /// The user, for checks that are audited.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// A channel on which the node checks and audits calls as this user's.
    pub fn channel(&self) -> LocalChannel {
        self.node.channel_as(&self.caller)
    }

    /// True if the user's rights pass `test`, or `auth` is not on. Nothing is audited.
    pub(crate) fn allows(&self, test: impl FnOnce(&Rights) -> bool) -> bool {
        let users = self.node.users();
        users.mode() != AuthMode::On || users.rights(self.user()).is_some_and(test)
    }

    /// True if the user has this cluster right, or `auth` is not on. Nothing is audited.
    pub fn has(&self, right: Right) -> bool {
        self.allows(|rights| rights.check_cluster(right).is_ok())
    }

    /// True if the console offers changes and stored data: with `auth` on, and in the demo. Otherwise a port that was
    /// opened for metrics would give access to everything.
    pub(crate) fn has_full_console(&self) -> bool {
        self.is_demo() || self.node.auth_mode() == AuthMode::On
    }

    /// True if the key browser is available.
    pub fn may_browse_keys(&self) -> bool {
        self.has_full_console() || self.profile == Profile::Dev
    }

    /// True if the console may show `key` to this user. Nothing is audited.
    pub fn may_read(&self, space: Space, key: &[u8]) -> bool {
        let is_granted = |rights: &Rights| match space {
            // A namespace with its own users refuses `anonymous`, and the console does not know which have some.
            Space::Etcd => self.user() != ANONYMOUS && rights.allows(Access::Read, space, key),
            _ => rights_at(rights, key).allows(Access::Read, space, key),
        };
        self.may_browse_keys() && self.allows(is_granted)
    }

    /// True in `cribwork demo`.
    pub fn is_demo(&self) -> bool {
        self.profile == Profile::Demo
    }
}

/// The rights that apply to `key`. The console has no list of keyspaces, so it goes by the key's prefix.
fn rights_at<'r>(rights: &'r Rights, key: &[u8]) -> &'r Rights {
    rights.in_scope(if KeyspaceId::of_key(key).is_some() { Scope::Keyspace } else { Scope::V1 })
}

impl<S: Send + Sync> FromRequestParts<S> for Viewer {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        parts.extensions.get::<Self>().cloned().ok_or_else(ApiError::login_required)
    }
}
