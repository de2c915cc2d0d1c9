//! [`Edit`]: a change of users, roles or the setting `auth`, from Cribwork's API or from etcd's.

use cribwork_auth::{AuthMode, Right};
use cribwork_proto::cribwork::security::change_request::Change;
use cribwork_proto::cribwork::security::{Policy, RoleGrant};
use cribwork_rpc::ServerError;
use cribwork_types::KeyRange;
use tonic::Code;

use crate::policy::{changed, refusal};

/// Computes a policy from the newest one. It runs again if another change intervenes.
type Apply = Box<dyn Fn(&Policy) -> Result<Policy, ServerError> + Send + Sync>;

/// One step from a version of the policy to the next.
pub struct Edit {
    pub apply: Apply,
    /// The result needs the setting `tls` at `peers` or above.
    pub needs_peers: bool,
    /// It removes something, and fails with [`Code::NotFound`] if that is gone already.
    pub is_removal: bool,
}

impl From<Change> for Edit {
    fn from(change: Change) -> Self {
        Self {
            needs_peers: matches!(change, Change::Auth(mode) if mode != AuthMode::Off as i32),
            is_removal: matches!(
                change,
                Change::DeleteUser(_)
                    | Change::DeleteRole(_)
                    | Change::RevokeRight(_)
                    | Change::RevokeRole(_)
            ),
            apply: Box::new(move |policy| changed(policy, &change)),
        }
    }
}

pub fn refused(message: impl Into<String>, hint: &str) -> ServerError {
    refusal(Code::FailedPrecondition, "CW-SECURITY-REFUSED", message, hint)
}

/// A grant in words, for the audit log.
pub fn role_grant(verb: &str, change: &RoleGrant) -> Option<String> {
    let (role, grant) = (&change.role, change.grant.as_ref()?);
    let keys = KeyRange::new(grant.start.clone(), grant.end.clone());
    Some(match grant.right() {
        right @ (Right::Read | Right::Write) => {
            format!("role {role:?}: {verb} {right:?} on {:?} {keys}", grant.space())
        }
        right => format!("role {role:?}: {verb} {right:?}"),
    })
}
