//! Enables and disables authentication in a namespace. Every node must enforce each change at once.
//!
//! It never logs in, because salts and the secrets of tokens do not come from the seed.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_client::namespaces::NamespaceClient;
use cribwork_client::proto::namespaces::users_request::Action;
use cribwork_client::proto::namespaces::{Accounts, UsersRequest};
use cribwork_proto::etcd::authpb::UserAddOptions;
use cribwork_proto::etcd::etcdserverpb as pb;
use cribwork_proto::etcd::etcdserverpb::auth_client::AuthClient;
use cribwork_proto::etcd::etcdserverpb::kv_client::KvClient;
use tokio::time::{sleep, timeout};

use super::session::Session;
use crate::env::network::PROTECTED_NAMESPACE;

/// The number of its client.
const CLIENT: usize = 119;
/// The requests after each change, each through a random node.
const PROBES: usize = 3;
/// Only for the etcd port. A call of the gRPC client must not be cancelled, or it would stay with a dead connection.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs rounds until one has succeeded after the faults.
pub(super) async fn run(mut session: Session) {
    let shared = session.shared.clone();
    let service = shared.connect(CLIENT).await.namespaces();
    loop {
        let is_calm = session.is_calm();
        if round(&mut session, &service).await.is_some() && is_calm {
            break;
        }
        sleep(session.random.millis(10..500)).await;
    }
    shared.unrecovered.fetch_sub(1, Ordering::Relaxed);
}

async fn accounts(
    session: &mut Session,
    service: &NamespaceClient,
    action: Action,
) -> Option<Accounts> {
    let request =
        UsersRequest { namespace: PROTECTED_NAMESPACE.0.to_owned(), action: action.into() };
    service.users(request).await.map_err(|error| session.shared.failed(&error)).ok()?.accounts
}

async fn round(session: &mut Session, service: &NamespaceClient) -> Option<()> {
    if accounts(session, service, Action::Own).await?.enabled {
        let action = if session.random.chance(50) { Action::DisableAuth } else { Action::Delete };
        accounts(session, service, action).await?;
    } else {
        timeout(CALL_TIMEOUT, enable(session)).await.ok()??;
    }
    let (before, mut is_wrong) = (accounts(session, service, Action::Read).await?, false);
    for _ in 0..PROBES {
        is_wrong |= timeout(CALL_TIMEOUT, is_served(session)).await.ok()?? == before.enabled;
    }
    // A change whose call was given up may take effect at any time.
    if accounts(session, service, Action::Read).await?.version == before.version {
        session.count("etcd-auth-changes");
        if is_wrong {
            session.wrong_error(&format!("a node has ignored {before:?}"));
        }
    }
    Some(())
}

async fn enable(session: &mut Session) -> Option<()> {
    let mut auth = AuthClient::new(session.connect_to(PROTECTED_NAMESPACE.1).await?);
    let (root, options) = (|| "root".to_owned(), Some(UserAddOptions { no_password: true }));
    // The user may exist already.
    _ = auth.user_add(pb::AuthUserAddRequest { name: root(), options, ..Default::default() }).await;
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: root(), role: root() }).await.ok()?;
    auth.auth_enable(pb::AuthEnableRequest {}).await.ok().map(drop)
}

/// Whether a read or a write without credentials succeeds; `None` if it fails for another reason.
async fn is_served(session: &mut Session) -> Option<bool> {
    let mut kv = KvClient::new(session.connect_to(PROTECTED_NAMESPACE.1).await?);
    let outcome = match session.random.chance(50) {
        true => kv.put(pb::PutRequest { key: "k".into(), ..Default::default() }).await.map(drop),
        false => {
            kv.range(pb::RangeRequest { key: "k".into(), ..Default::default() }).await.map(drop)
        }
    };
    match outcome {
        Ok(()) => Some(true),
        Err(status) if status.message().ends_with("user name is empty") => Some(false),
        Err(status) => {
            session.shared.failed(&status);
            None
        }
    }
}
