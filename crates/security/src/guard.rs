//! [`Guard`]: the node's certificates, its copy of the policy, and the connections that depend on them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use cribwork_auth::audit::Outcome;
use cribwork_auth::change::password_of;
use cribwork_auth::rules::{self, Rule};
use cribwork_auth::{AuthMode, Caller, Denied};
use cribwork_config::{SecurityConfig, TlsMode};
use cribwork_proto::cribwork::monitor::NodeReport;
use cribwork_proto::cribwork::security::{NodeSecurity, Password, Policy, TlsLevel};
use cribwork_rpc::ServerError;
use cribwork_rpc::admission::Admission;
use cribwork_rpc::records::NodeRecords;
use cribwork_tls::{CertificateInfo, NodeTls, Paths, SHARED_AUTHORITY_HINT, TlsError};
use cribwork_types::{CodedError, Runtime, RuntimeExt};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::sync::Notify;
use tonic::Code;

use super::authorizer::{Authorizer, admit_tenant};
use super::expiries::expiries;
use super::logins::{Login, Logins, Proof};
use super::metrics::TlsMetrics;
use super::passwords::{Origin, Passwords, Verdict};
use super::policy::{self, Credentials, id_of, level_name, level_of, mode_name, refusal, revokes};
use super::port_certificates::PortCertificates;
use super::session::Session;

/// Interval at which the files are reread.
const RELOAD_PERIOD: Duration = Duration::from_secs(10);
/// Interval at which open connections are checked for expired certificates.
const SWEEP_PERIOD: Duration = Duration::from_secs(1);
/// Once the level demands node certificates, the calls between nodes that began without one have this long to finish.
const NODE_CALLS_GRACE: Duration = Duration::from_secs(2);
/// At most one failed handshake is logged in this time.
const LOG_PERIOD: Duration = Duration::from_secs(1);
/// Addresses whose certificates are remembered. No cluster has this many, so the others are stale.
const DIALLED_MAX: usize = 4096;
/// The path of the stream of Raft messages.
const PEER_STREAM: &str = "/cribwork.peer.Peer/Deliver";

/// A [`TlsError`] as the error of a node, with the same code and hint.
fn tls_error(error: &TlsError) -> ServerError {
    refusal(Code::FailedPrecondition, error.code(), error.to_string(), error.hint())
}

/// Decides which connections and calls the node admits.
pub struct Guard {
    pub config: SecurityConfig,
    pub authorizer: Authorizer,
    pub passwords: Passwords,
    /// The network names the user of each connection, so rights need no TLS.
    pub trusts_network: bool,
    paths: Option<Paths>,
    runtime: Arc<dyn Runtime>,
    certificates: ArcSwapOption<NodeTls>,
    /// Those of the etcd ports that have their own.
    pub port_certificates: Mutex<Vec<Arc<PortCertificates>>>,
    policy: Arc<ArcSwap<Policy>>,
    /// Held while a policy is stored and installed.
    installing: Mutex<()>,
    /// Rises whenever connections to other nodes must be opened again.
    generation: AtomicU64,
    /// The inbound connections, if the node has certificates. Every sweep drops the closed ones.
    sessions: Mutex<Vec<Weak<Session>>>,
    logins: Logins,
    /// The certificate of the node that was last dialled at each address.
    dialled: Mutex<BTreeMap<String, CertificateInfo>>,
    /// When [`NODE_CALLS_GRACE`] ends, by the runtime clock.
    grace_end: Mutex<Duration>,
    reload: Notify,
    /// When the next failed handshake may be logged, by the runtime clock.
    log_at: Mutex<Duration>,
    /// The last warning about the users' authority.
    logged_authority: Mutex<Option<String>>,
    metrics: TlsMetrics,
}

impl Guard {
    /// Reads and validates the certificates, if `config` names any. `data_dir` is for the audit log.
    pub fn new(
        config: SecurityConfig,
        data_dir: Option<&Path>,
        trusts_network: bool,
        admission: &Arc<Admission>,
        runtime: Arc<dyn Runtime>,
    ) -> Result<Arc<Self>, ServerError> {
        let guard = Self {
            paths: config.paths()?,
            authorizer: Authorizer::new(&config, data_dir, runtime.clone()),
            passwords: Passwords::new(admission.clone(), runtime.clone()),
            trusts_network,
            config,
            runtime,
            certificates: ArcSwapOption::empty(),
            port_certificates: Mutex::default(),
            policy: Arc::default(),
            installing: Mutex::default(),
            generation: AtomicU64::new(0),
            sessions: Mutex::default(),
            logins: Logins::default(),
            dialled: Mutex::default(),
            grace_end: Mutex::default(),
            reload: Notify::new(),
            log_at: Mutex::default(),
            logged_authority: Mutex::default(),
            metrics: TlsMetrics::default(),
        };
        guard.load(None).map_err(|error| tls_error(&error))?;
        Ok(Arc::new(guard))
    }

    /// Enforces the policy that the store holds.
    pub fn restore(&self, records: &NodeRecords) -> Result<(), ServerError> {
        let policy = records.policy()?;
        self.check_supported(&policy)?;
        self.set_policy(policy);
        Ok(())
    }

    fn check_supported(&self, policy: &Policy) -> Result<(), ServerError> {
        if self.paths.is_none() && level_of(policy) >= TlsLevel::Dial {
            let why = "this store's cluster uses TLS between its nodes: start it with --certs-dir";
            return Err(ServerError::Config(why.to_owned()));
        }
        Ok(())
    }

    /// Prepares for serving from `records`, and checks that the certificate covers the advertised `host`.
    pub fn open(
        &self,
        records: &NodeRecords,
        host: &str,
        registry: &mut Registry,
    ) -> Result<(), ServerError> {
        // A store that was set aside has left its policy in memory. The new one must store it again.
        let policy = self.policy();
        if policy.version > records.policy()?.version {
            records.save_policy(&policy)?;
        }
        if self.paths.is_some() {
            self.metrics.register(registry);
            self.authorizer.register(registry);
        }
        self.authorizer.reopen()?;
        self.load(Some(host)).map_err(|error| tls_error(&error))?;
        self.log_shared_authority();
        Ok(())
    }

    /// Warns if the users' authority can issue a node's certificate, once for each cause.
    fn log_shared_authority(&self) {
        let why = self.certificates().and_then(|tls| tls.shared_authority().map(str::to_owned));
        let before = std::mem::replace(&mut *self.logged_authority.lock(), why.clone());
        if let Some(why) = why.filter(|why| Some(why) != before.as_ref()) {
            tracing::warn!(hint = SHARED_AUTHORITY_HINT, "{why}");
        }
    }

    /// Reads the files, and uses them if they are valid. Returns true if they have changed.
    fn load(&self, host: Option<&str>) -> Result<bool, TlsError> {
        let Some(paths) = &self.paths else { return Ok(false) };
        let policy = self.policy.clone();
        let revoked = move |it: &CertificateInfo| is_revoked(&policy.load(), it);
        let loaded = NodeTls::load(paths, host, Arc::new(revoked))?;
        if self.certificates().is_some_and(|current| current.is_same(&loaded)) {
            return Ok(false);
        }
        self.metrics.expiry.set(loaded.expiry().at);
        self.metrics.users_expiry.set(loaded.users_expiry().map_or(0, |it| it.at));
        self.certificates.store(Some(Arc::new(loaded)));
        self.generation.fetch_add(1, Ordering::SeqCst);
        Ok(true)
    }

    pub fn certificates(&self) -> Option<Arc<NodeTls>> {
        self.certificates.load_full()
    }

    pub fn has_certificates(&self) -> bool {
        self.paths.is_some()
    }

    /// False if no call can be refused or audited, so that a node without security settings spends nothing on them.
    pub fn is_active(&self) -> bool {
        self.has_certificates() || self.trusts_network || self.config.audit_log.is_some()
    }

    pub fn policy(&self) -> Arc<Policy> {
        self.policy.load_full()
    }

    /// Records an outbound connection, so that a revocation of its certificate ends it. False if it is revoked already.
    pub(super) fn admit_dialled(&self, address: String, certificate: &CertificateInfo) -> bool {
        let mut dialled = self.dialled.lock();
        if self.is_revoked(certificate) {
            return false;
        }
        if dialled.len() >= DIALLED_MAX {
            dialled.clear();
            self.generation.fetch_add(1, Ordering::SeqCst);
        }
        dialled.insert(address, certificate.clone());
        true
    }

    pub fn is_revoked(&self, certificate: &CertificateInfo) -> bool {
        is_revoked(&self.policy.load(), certificate)
    }

    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    /// The stricter of the node's own mode and the cluster's setting.
    pub fn level(&self) -> TlsLevel {
        let own = match self.config.mode() {
            _ if self.paths.is_none() => TlsLevel::Off,
            TlsMode::Accept => TlsLevel::Accept,
            TlsMode::Peers => TlsLevel::Peers,
            TlsMode::Required => TlsLevel::Required,
        };
        own.max(level_of(&self.policy.load()))
    }

    /// Stores `policy` durably and enforces it, unless the node has this version or a later one.
    pub fn install(&self, records: &NodeRecords, policy: Policy) -> Result<(), ServerError> {
        let _installing = self.installing.lock();
        if policy.version > self.policy.load().version {
            self.check_supported(&policy)?;
            records.save_policy(&policy)?;
            let version = policy.version;
            self.set_policy(policy);
            self.sweep(|_, certificate| self.is_revoked(&certificate.info));
            let (tls, auth) = (level_name(self.level()), mode_name(self.authorizer.mode()));
            tracing::info!(version, tls, auth, "installed a security policy");
        }
        Ok(())
    }

    fn set_policy(&self, policy: Policy) {
        let dialled_tls = self.level() >= TlsLevel::Dial;
        if self.level() < TlsLevel::Peers {
            *self.grace_end.lock() = self.runtime.now() + NODE_CALLS_GRACE;
        }
        let policy = Arc::new(policy);
        self.authorizer.install(policy.clone());
        self.policy.store(policy);
        let mut dialled = self.dialled.lock();
        let count = dialled.len();
        dialled.retain(|_, certificate| !self.is_revoked(certificate));
        if dialled.len() < count || dialled_tls != (self.level() >= TlsLevel::Dial) {
            self.generation.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Watches a new connection from now on.
    pub fn watch(&self, session: &Arc<Session>) {
        self.sessions.lock().push(Arc::downgrade(session));
    }

    /// Decides on a call of the gRPC method `path`, and returns its rule.
    pub fn admit_call(&self, session: &Session, path: &str) -> Result<Rule, ServerError> {
        let Some(rule) = rules::of_method(path) else { return self.refuse_unknown(session) };
        self.admit_method(session, rule, path).map(|()| rule)
    }

    /// Decides on a call of the gRPC method `path`, which has `rule`.
    pub fn admit_method(
        &self,
        session: &Session,
        rule: Rule,
        path: &str,
    ) -> Result<(), ServerError> {
        let is_user = self.admit(session, rule, path)?;
        // If a stricter policy has arrived since the check, the next sweep closes the connection.
        if rule != Rule::Open {
            session.record(rule, path == PEER_STREAM);
        }
        // Until then the connection cannot evict those of other users.
        if is_user && session.record_user() {
            session.confirm();
            if session.credentials() != Credentials::Node && rule != Rule::Node {
                // A failure is logged, and does not stop a login.
                _ = self.authorizer.caller(session).audit("login", "", Outcome::Allowed);
            }
        }
        Ok(())
    }

    /// Decides on a call with a valid token of `password`. The token takes the place of a certificate.
    pub fn admit_login(
        &self,
        session: &Session,
        password: &Password,
        rule: Rule,
        path: &str,
        stays_open: bool,
    ) -> Result<Caller, ServerError> {
        // If the password has changed since the check of the token, the next sweep closes the connection.
        let (caller, is_first) = session.login(&self.authorizer.authority, password, stays_open)?;
        if is_first {
            // A failure is logged, and does not stop a login.
            _ = caller.audit("login", "", Outcome::Allowed);
        }
        caller.tenant().map_or(Ok(()), |tenant| admit_tenant(&tenant, rule, path))?;
        session.confirm();
        Ok(caller)
    }

    /// Checks the password of `user`, and audits the attempt of `caller` as `call`. Returns the stored password too.
    pub async fn check_password(
        &self,
        origin: Origin,
        caller: &Caller,
        call: &str,
        user: &str,
        text: String,
    ) -> Result<(Verdict, Option<Password>), ServerError> {
        let stored = password_of(&self.policy(), user).cloned();
        let verdict = self.passwords.verify(origin, user, text, stored.as_ref()).await?;
        // An unknown name may be a password that was typed into the wrong field.
        let target = match stored {
            Some(_) => format!("user {user:?}"),
            None => "a user without a password".to_owned(),
        };
        let outcome = if verdict == Verdict::Right { Outcome::Allowed } else { Outcome::Refused };
        // A failure is logged, and does not stop a login.
        _ = caller.audit(call, &target, outcome);
        Ok((verdict, stored))
    }

    /// Starts a login. Every sweep reviews it, so that it stays ended if its user is deleted and created again.
    pub fn open_login(&self, user: &str, proof: Proof) -> Login {
        self.logins.open(user, proof, &self.authorizer.authority.table())
    }

    /// True if `login` is still valid.
    pub fn accepts(&self, login: &Login) -> bool {
        let now_s = (self.runtime.wall_ms() / 1000) as i64;
        login.review(&self.policy(), &self.authorizer.authority.table(), |it| {
            it.expiry.enforced_at < now_s || self.is_revoked(&it.info)
        })
    }

    /// False if a password would change nothing for `session`: `auth` is off, and the TLS level admits it as it is.
    pub fn takes_passwords(&self, session: &Session) -> bool {
        self.authorizer.mode() != AuthMode::Off || self.check_level(session, Rule::User).is_err()
    }

    /// Refuses a method without a rule, unless rights are not enforced. Clients fall back to older methods only after
    /// `UNIMPLEMENTED`, so that is the status.
    fn refuse_unknown(&self, session: &Session) -> Result<Rule, ServerError> {
        const CALL: &str = "unknown";
        self.admit(session, Rule::Connected, CALL)?;
        if self.authorizer.mode() != AuthMode::On {
            return Ok(Rule::Connected);
        }
        _ = self.authorizer.caller(session).audit(CALL, "", Outcome::Refused);
        let why = format!("{}: no rule allows this method", Denied::CODE);
        Err(refusal(
            Code::Unimplemented,
            Denied::CODE,
            why,
            "this server does not support the method",
        ))
    }

    /// Decides on a request that needs `rule`. `call` names it in the audit log. Returns false if the
    /// caller may be unknown.
    pub fn admit(&self, session: &Session, rule: Rule, call: &str) -> Result<bool, ServerError> {
        if let Err(error) = self.check_level(session, rule) {
            self.metrics.refused_calls.inc();
            _ = self.authorizer.caller(session).audit(call, &error.to_string(), Outcome::Refused);
            return Err(error);
        }
        self.authorizer.admit(session, rule, call)
    }

    /// Checks that the TLS level admits a call that needs `rule`.
    pub fn check_level(&self, session: &Session, rule: Rule) -> Result<(), ServerError> {
        let credentials = match session.credentials() {
            Credentials::Anonymous if self.authorizer.admits_anonymous() => Credentials::User,
            credentials => credentials,
        };
        policy::admit(self.level(), rule, credentials)
    }

    /// True if `session` may learn more about the node than whether it is up and ready.
    pub fn shows_details(&self, session: &Session) -> bool {
        self.check_level(session, Rule::User).is_ok() && self.authorizer.may_monitor(session)
    }

    pub fn handshake_failed(&self, peer: SocketAddr, error: &TlsError) {
        self.metrics.handshake_failures.inc();
        let (now, mut log_at) = (self.runtime.now(), self.log_at.lock());
        if now >= *log_at {
            *log_at = now + LOG_PERIOD;
            let (code, hint) = (error.code(), error.hint());
            tracing::warn!(%peer, code, %error, hint, "a TLS handshake failed");
        }
    }

    fn open_sessions(&self) -> Vec<Arc<Session>> {
        let mut sessions = self.sessions.lock();
        sessions.retain(|session| session.strong_count() > 0);
        sessions.iter().filter_map(Weak::upgrade).collect()
    }

    /// True if `session` may have a call open that the TLS level no longer admits.
    fn is_below_level(&self, session: &Session) -> bool {
        self.check_level(session, session.streams_rule()).is_err()
            || (session.has_called_as_node()
                && self.check_level(session, Rule::Node).is_err()
                && self.runtime.now() >= *self.grace_end.lock())
    }

    /// Ends the logins and connections that the policy no longer admits, and those whose certificate `is_invalid`.
    fn sweep(&self, is_invalid: impl Fn(&NodeTls, &cribwork_tls::PeerCertificate) -> bool) {
        let Some(tls) = self.certificates() else { return };
        for login in self.logins.all() {
            let users = self.authorizer.authority.table();
            login.review(&self.policy(), &users, |certificate| is_invalid(&tls, certificate));
        }
        for session in self.open_sessions() {
            if session.certificate().is_some_and(|certificate| is_invalid(&tls, certificate)) {
                session.permit.close("its certificate is no longer valid");
            } else if self.is_below_level(&session) {
                session.permit.close("the TLS level was raised");
            } else if session.has_another_user() {
                session.permit.close("its user was created or deleted");
            } else if session.has_ended_login(&self.policy.load()) {
                session.permit.close("the password of its user was changed or deleted");
            }
        }
    }

    /// The open client connections without TLS; `None` if the node has no certificates.
    pub fn plaintext_clients(&self) -> Option<u64> {
        let count = self.open_sessions().iter().filter(|it| it.is_plaintext_client()).count();
        self.has_certificates().then_some(count as u64)
    }

    /// Adds what the health check needs to know about certificates.
    pub fn report_certificates(&self, report: &mut NodeReport) {
        let now_s = (self.runtime.wall_ms() / 1000) as i64;
        report.certificates =
            self.port_certificates.lock().iter().map(|it| it.expiry(now_s)).collect();
        let Some(tls) = self.certificates() else { return };
        let sessions = self.open_sessions();
        let connected = sessions.iter().filter_map(|session| session.certificate());
        report.certificates.extend(expiries(&tls, connected, now_s));
        tls.shared_authority().unwrap_or_default().clone_into(&mut report.shared_authority);
    }

    /// The node's state, for the node that coordinates a change.
    pub fn describe(&self) -> NodeSecurity {
        let sessions = self.open_sessions();
        let streams = sessions.iter().filter(|it| it.is_plaintext_peer_stream()).count();
        NodeSecurity {
            policy: Some(Policy::clone(&self.policy())),
            tls: self.level().into(),
            certificate: self.certificates().map(|tls| id_of(tls.certificate())),
            plaintext_peer_streams: streams as u64,
            probe_failure: String::new(),
        }
    }

    /// Makes [`Self::run`] reread the files now.
    pub fn request_reload(&self) {
        self.reload.notify_one();
        self.port_certificates.lock().iter().for_each(|port| port.reload.notify_one());
    }

    /// Rereads the files, closes connections whose certificates have expired, and maintains the audit log, until the future is dropped.
    pub async fn run(self: Arc<Self>, host: String) {
        let (mut reload_at, mut logged) = (self.runtime.now() + RELOAD_PERIOD, None);
        let mut has_changed = false;
        loop {
            let requested =
                self.runtime.timeout(SWEEP_PERIOD, self.reload.notified()).await.is_ok();
            // Verification is slow, so it waits for a reload. Sweeping a period after it gives peers time to
            // reconnect, and covers the handshakes that began before it.
            let (guard, verify) = (self.clone(), !requested && std::mem::take(&mut has_changed));
            let now_s = (self.runtime.wall_ms() / 1000) as i64;
            let sweep = move || {
                guard.sweep(|tls, it| {
                    it.expiry.enforced_at < now_s
                        || guard.is_revoked(&it.info)
                        || (verify && tls.verify(it).is_err())
                });
                guard.authorizer.flush_audit(false);
                if requested && let Err(error) = guard.authorizer.reopen() {
                    tracing::error!(%error, "cannot reopen the audit log");
                }
            };
            self.runtime.blocking(sweep).await;
            self.metrics.plaintext.set(self.plaintext_clients().unwrap_or(0) as i64);
            if requested || self.runtime.now() >= reload_at {
                reload_at = self.runtime.now() + RELOAD_PERIOD;
                let (guard, host) = (self.clone(), host.clone());
                let loaded = self.runtime.blocking(move || guard.load(Some(&host))).await;
                has_changed |= loaded == Ok(true);
                self.log_reload(&loaded, requested || logged != loaded.clone().err());
                logged = loaded.err();
            }
            self.log_shared_authority();
        }
    }

    fn log_reload(&self, loaded: &Result<bool, TlsError>, is_news: bool) {
        match loaded {
            Ok(changed) if *changed || is_news => {
                tracing::info!(changed, "reloaded the certificates")
            }
            Ok(_) => {}
            Err(error) => {
                self.metrics.reload_failures.inc();
                if is_news {
                    let (code, hint) = (error.code(), error.hint());
                    tracing::error!(code, %error, hint, "cannot reload the certificates; keeping the old ones");
                }
            }
        }
    }
}

fn is_revoked(policy: &Policy, certificate: &CertificateInfo) -> bool {
    policy.revoked.iter().any(|entry| revokes(entry, &certificate.serial, &certificate.issuer))
}
