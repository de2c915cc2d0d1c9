//! Changes the security policy. The node that receives the request checks it, has the placement leader store it, and
//! then installs it on every node. Heartbeats bring it to the nodes that were missed.
//!
//! Nodes learn of a change at different moments. So the TLS level passes through [`TlsLevel::Dial`] in both
//! directions: no node demands a node certificate while another still connects in plaintext.
//!
//! - `restored`: the policy that results from a restore. Pure.
//! - `transfer`: exports the policy for a backup, and imports it.

mod restored;
mod transfer;

use std::sync::Arc;
use std::time::Duration;

use cribwork_auth::change::uses_etcd;
use cribwork_auth::{AuthMode, Right, Table, mode_of};
use cribwork_proto::addressee::Addressee;
use cribwork_proto::cribwork::security::change_request::Change;
use cribwork_proto::cribwork::security::policies_client::PoliciesClient;
use cribwork_proto::cribwork::security::{
    CertificateId, InstallRequest, NodeSecurity, Policy, TlsLevel,
};
use cribwork_rpc::{ServerError, StoreInfo, detached};
use cribwork_security::policy::{
    TokenUser, check_growth, id_of, level_of, parse_serial, refusal, revokes,
};
use cribwork_security::{Edit, Session, refused};
use cribwork_types::{FeatureLevel, RuntimeExt};
use futures::future::join_all;
use tonic::Code;

use crate::inspect::events::record_policy;
use crate::state::NodeState;

/// Timeout of a call to one node.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the nodes have to reconnect over TLS.
const REDIAL_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a node waits to learn that the feature level has been raised.
const FEATURES_TIMEOUT: Duration = Duration::from_secs(3);
/// How often those two conditions are checked.
const POLL: Duration = Duration::from_millis(50);
/// Attempts to commit a change, if other changes intervene.
const COMMIT_ATTEMPTS: usize = 8;

type Answers = Vec<(StoreInfo, Result<NodeSecurity, ServerError>)>;

fn name(store: &StoreInfo) -> String {
    format!("store {} at {}", store.id, store.address)
}

/// One request to change the policy.
pub(super) struct PolicyChange {
    pub(super) node: Arc<NodeState>,
    pub(super) session: Arc<Session>,
    /// The user of the request's token, which takes the place of the session's certificate.
    pub(super) login: Option<TokenUser>,
}

impl PolicyChange {
    /// Makes the change in a task of its own, so that a caller that gives up does not stop it halfway.
    pub(super) async fn run(self, change: Change) -> Result<Policy, ServerError> {
        let runtime = self.node.runtime.clone();
        detached(&*runtime, Box::pin(async move { self.make(change).await })).await
    }

    /// As [`Self::run`], for an edit of users, roles or the setting `auth`.
    pub(super) async fn run_edit(self, edit: Edit) -> Result<Policy, ServerError> {
        let runtime = self.node.runtime.clone();
        detached(&*runtime, Box::pin(async move { self.change_rights(edit).await })).await
    }

    fn user(&self) -> &str {
        self.login.as_ref().map_or(self.session.user(), |login| &*login.name)
    }

    async fn make(&self, change: Change) -> Result<Policy, ServerError> {
        match change {
            Change::Tls(level) => match TlsLevel::try_from(level) {
                Ok(TlsLevel::Dial) | Err(_) => {
                    Err(ServerError::Invalid(format!("the TLS level {level} cannot be set")))
                }
                Ok(level) => self.set_level(level).await,
            },
            Change::Revoke(id) => {
                self.require_certificate("revoking a certificate")?;
                let id = CertificateId { serial: parse_serial(&id.serial)?, ..id };
                self.check_unused(std::slice::from_ref(&id)).await?;
                Ok(self.publish(Change::Revoke(id), None).await?.0)
            }
            Change::Reinstate(serial) => {
                self.require_certificate("undoing a revocation")?;
                Ok(self.publish(Change::Reinstate(parse_serial(&serial)?), None).await?.0)
            }
            change => self.change_rights(change.into()).await,
        }
    }

    /// Changes a user, a role or the setting `auth`.
    async fn change_rights(&self, edit: Edit) -> Result<Policy, ServerError> {
        let guard = &self.node.guard;
        if guard.level() >= TlsLevel::Peers {
            self.require_certificate("changing users, roles or auth")?;
            // The nodes' flags may demand TLS although the setting does not. A node that joins must not do without.
            if edit.needs_peers && level_of(&self.current().await?) < TlsLevel::Peers {
                self.set_level(TlsLevel::Peers).await?;
            }
        }
        let is_removal = edit.is_removal;
        match self.publish(edit, None).await {
            // This may repeat a removal that has not reached every node.
            Err(missing) if is_removal && missing.grpc_code() == Code::NotFound => {
                let unconfirmed = refused(
                    format!(
                        "{missing}, so nothing was changed; not every node has confirmed the current policy"
                    ),
                    "if this repeats an earlier removal, run it again when `cribwork status` shows all nodes up",
                );
                Err(self
                    .install_everywhere(self.current().await?)
                    .await
                    .map_or(unconfirmed, |_| missing))
            }
            published => Ok(published?.0),
        }
    }

    /// Refuses a policy under which any client could pose as a node, or the caller could not undo its change.
    fn check_outcome(&self, policy: &Policy) -> Result<(), ServerError> {
        let mode = mode_of(policy);
        if mode != AuthMode::Off
            && level_of(policy) < TlsLevel::Peers
            && !self.node.guard.trusts_network
        {
            return Err(refused(
                "auth needs the setting tls at peers or above",
                "raise tls before you turn auth on, and turn auth off before you lower tls",
            ));
        }
        if !policy.passwords.is_empty() && level_of(policy) < TlsLevel::Peers {
            return Err(refused(
                "passwords need the setting tls at peers or above",
                "raise it with `cribwork config set tls peers`",
            ));
        }
        if !self.may_administer(policy) {
            let user = self.user();
            return Err(refused(
                format!("after this change, user {user:?} would lack the right admin"),
                "run the command as root, or as another administrator",
            ));
        }
        Ok(())
    }

    fn may_administer(&self, policy: &Policy) -> bool {
        let table = Table::new(Arc::new(policy.clone()), &Table::default());
        let rights = table.rights(self.user());
        table.mode() != AuthMode::On
            || rights.is_some_and(|it| it.check_cluster(Right::Admin).is_ok())
    }

    /// True if `policy` has ended the caller's token or certificate. A change that is under way must not undo that.
    fn has_lost_credentials(&self, policy: &Policy) -> bool {
        let is_revoked = self.session.certificate().is_some_and(|own| {
            policy.revoked.iter().any(|entry| revokes(entry, &own.info.serial, &own.info.issuer))
        });
        is_revoked || self.login.as_ref().is_some_and(|login| login.has_ended(policy))
    }

    async fn current(&self) -> Result<Policy, ServerError> {
        Ok(self.newest(&self.node.running()?.pd.commit_policy(0, None).await?))
    }

    fn require_certificate(&self, action: &str) -> Result<(), ServerError> {
        match self.login.is_some() || self.session.credentials().has_certificate() {
            true => Ok(()),
            false => Err(refused(
                format!("{action} needs a connection with a certificate"),
                "run the command with --certs-dir",
            )),
        }
    }

    /// Refuses revocations that would lock out their caller or a running node.
    async fn check_unused(&self, entries: &[CertificateId]) -> Result<(), ServerError> {
        let is_revoked =
            |id: &CertificateId| entries.iter().any(|entry| revokes(entry, &id.serial, &id.issuer));
        if self.session.certificate().is_some_and(|own| is_revoked(&id_of(&own.info))) {
            let why = "this is the caller's own certificate: revoke it with another one";
            return Err(ServerError::Invalid(why.to_owned()));
        }
        for (store, answer) in self.call_all(None, false).await? {
            if answer.is_ok_and(|it| it.certificate.as_ref().is_some_and(is_revoked)) {
                return Err(ServerError::Invalid(format!(
                    "{} uses this certificate: replace it there, or stop that node",
                    name(&store)
                )));
            }
        }
        Ok(())
    }

    async fn set_level(&self, wanted: TlsLevel) -> Result<Policy, ServerError> {
        let mut current = level_of(&self.current().await?);
        if wanted == TlsLevel::Required || (wanted < current && current >= TlsLevel::Dial) {
            self.require_certificate("requiring TLS or lowering the setting")?;
        }
        if wanted >= TlsLevel::Peers && current < TlsLevel::Peers {
            self.check_handshakes().await?;
            self.publish(Change::Tls(TlsLevel::Dial.into()), Some(current)).await?;
            current = TlsLevel::Dial;
            self.await_redial().await?;
        } else if wanted < TlsLevel::Peers && current >= TlsLevel::Dial {
            let (_, nodes) =
                self.publish(Change::Tls(TlsLevel::Dial.into()), Some(current)).await?;
            current = TlsLevel::Dial;
            let strict = nodes.iter().filter(|it| it.tls >= TlsLevel::Peers.into()).count();
            if strict > 0 && strict < nodes.len() {
                return Err(refused(
                    "the flags of some nodes demand TLS from their peers, so all nodes keep connecting over TLS",
                    "restart those nodes with --tls accept, and run the command again",
                ));
            }
        }
        Ok(self.publish(Change::Tls(wanted.into()), Some(current)).await?.0)
    }

    /// Checks that every store can connect to every other over TLS.
    async fn check_handshakes(&self) -> Result<(), ServerError> {
        let answers = self.call_all(None, true).await?;
        let own = answers.iter().filter_map(|(store, answer)| match answer {
            Err(error) => Some(format!("{} does not respond: {error}", name(store))),
            Ok(it) => {
                it.certificate.is_none().then(|| format!("{} has no certificates", name(store)))
            }
        });
        let of_peers = answers.iter().filter_map(|(store, answer)| {
            let failure = Some(&answer.as_ref().ok()?.probe_failure).filter(|it| !it.is_empty())?;
            Some(format!("{} cannot connect over TLS: {failure}", name(store)))
        });
        match own.chain(of_peers).next() {
            None => Ok(()),
            Some(why) => {
                Err(refused(why, "first restart every node with --certs-dir DIR --tls accept"))
            }
        }
    }

    /// Waits until no stream of Raft messages is plaintext.
    async fn await_redial(&self) -> Result<(), ServerError> {
        let runtime = &self.node.runtime;
        let deadline = runtime.now() + REDIAL_TIMEOUT;
        loop {
            let mut answers = self.call_all(None, false).await?.into_iter();
            let late =
                answers.find(|(_, it)| !it.as_ref().is_ok_and(|it| it.plaintext_peer_streams == 0));
            match late {
                None => return Ok(()),
                Some((store, _)) if runtime.now() >= deadline => {
                    let why =
                        format!("not all peers of {} have reconnected over TLS", name(&store));
                    return Err(refused(why, "check `cribwork status`, and run the command again"));
                }
                Some(_) => runtime.sleep(POLL).await,
            }
        }
    }

    /// Commits `edit`, and installs the result on every node. `from` is the level for which it was checked.
    async fn publish(
        &self,
        edit: impl Into<Edit>,
        from: Option<TlsLevel>,
    ) -> Result<(Policy, Vec<NodeSecurity>), ServerError> {
        let edit: Edit = edit.into();
        self.install_everywhere(self.commit(&edit, from).await?).await
    }

    async fn install_everywhere(
        &self,
        policy: Policy,
    ) -> Result<(Policy, Vec<NodeSecurity>), ServerError> {
        let (mut nodes, mut missed) = (Vec::new(), Vec::new());
        for (store, answer) in self.call_all(Some(&policy), false).await? {
            match answer {
                Ok(node) => nodes.push(node),
                Err(error) => missed.push(format!("{} ({error})", name(&store))),
            }
        }
        if missed.is_empty() {
            return Ok((policy, nodes));
        }
        Err(refusal(
            Code::FailedPrecondition,
            "CW-SECURITY-INCOMPLETE",
            format!("the change is stored, but has not reached {}", missed.join(", ")),
            "that node keeps its old policy until it is back; run the command again to confirm",
        ))
    }

    /// The stored policy, or this node's copy if a loss-of-quorum recovery has left that the newer one.
    fn newest(&self, stored: &Policy) -> Policy {
        let own = self.node.guard.policy();
        if own.version > stored.version { &*own } else { stored }.clone()
    }

    /// Waits until the cluster knows passwords and the space `etcd`. The placement leader checks that too, unless it
    /// runs an older build.
    async fn await_etcd_level(&self) -> Result<(), ServerError> {
        let (runtime, multi) = (&self.node.runtime, &self.node.running()?.multi);
        let deadline = runtime.now() + FEATURES_TIMEOUT;
        while multi.features() < Some(FeatureLevel::ETCD) {
            if runtime.now() >= deadline {
                return Err(refused(
                    "passwords and rights in the space etcd cannot be set until all nodes support them",
                    "upgrade all nodes, and turn hold_features off",
                ));
            }
            runtime.sleep(POLL).await;
        }
        Ok(())
    }

    async fn commit(&self, edit: &Edit, from: Option<TlsLevel>) -> Result<Policy, ServerError> {
        let pd = &self.node.running()?.pd;
        let mut stored = pd.commit_policy(0, None).await?;
        for _ in 0..COMMIT_ATTEMPTS {
            let base = self.newest(&stored);
            // The node that admitted the call may have an older policy.
            if !self.may_administer(&base) {
                return Err(refused(
                    "the caller no longer has the right admin",
                    "ask an administrator",
                ));
            }
            if self.has_lost_credentials(&base) {
                return Err(refused(
                    "the caller's password was changed, or its certificate was revoked",
                    "log in again, or use another certificate",
                ));
            }
            let next = (edit.apply)(&base)?;
            if next == stored {
                return Ok(stored);
            }
            if from.is_some_and(|from| from != level_of(&base)) {
                return Err(refused(
                    "the setting tls was changed in the meantime",
                    "check it, and run the command again",
                ));
            }
            check_growth(&base, &next)?;
            self.check_outcome(&next)?;
            if uses_etcd(&next) && !uses_etcd(&base) {
                self.await_etcd_level().await?;
            }
            let next = Policy { version: base.version.saturating_add(1), ..next };
            stored = pd.commit_policy(stored.version, Some(next.clone())).await?;
            if stored == next {
                record_policy(&self.node, self.user(), &base, &next);
                return Ok(stored);
            }
        }
        Err(ServerError::Busy { what: "the queue of changes to the security policy" })
    }

    /// Calls `Install` on every store that has not left the cluster.
    async fn call_all(&self, policy: Option<&Policy>, probe: bool) -> Result<Answers, ServerError> {
        let (node, running) = (&self.node, self.node.running()?);
        let stores = node.addresses.members();
        let probe = stores.iter().filter(|_| probe).map(|store| store.address.clone()).collect();
        let request =
            InstallRequest { cluster_id: running.cluster().get(), policy: policy.cloned(), probe };
        let call = |store: StoreInfo| async {
            let install = async {
                let mut client = PoliciesClient::new(node.peers.channel(&store.address).await?);
                let addressee = Addressee::store(running.cluster(), store.id);
                Ok(client.install(addressee.request(request.clone())).await?.into_inner())
            };
            let answer = node.runtime.timeout(INSTALL_TIMEOUT, install).await;
            let answer = answer.unwrap_or(Err(ServerError::Timeout { what: "the call" }));
            let answer = answer.inspect_err(|_| node.peers.forget(&store.address));
            (store, answer)
        };
        Ok(join_all(stores.into_iter().map(call)).await)
    }
}
