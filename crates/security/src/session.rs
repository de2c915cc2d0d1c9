//! What a node knows about the other side of one inbound connection.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cribwork_auth::audit::Identity;
use cribwork_auth::change::password_of;
use cribwork_auth::rules::Rule;
use cribwork_auth::{ANONYMOUS, Authority, Caller, NODE};
use cribwork_proto::cribwork::security::{Password, Policy};
use cribwork_rpc::ServerError;
use cribwork_rpc::admission::{Admission, Destination, Requester, Sender, SenderName};
use cribwork_rpc::connection_limiter::ConnectionPermit;
use cribwork_rpc::stream_windows::StreamWindows;
use cribwork_tls::PeerCertificate;
use cribwork_transport::PEER_USER_AGENT;
use http::Request;
use http::header::USER_AGENT;
use parking_lot::Mutex;

use super::policy::Credentials;

/// Users whose tokens one connection may carry.
const LOGINS_MAX: usize = 64;

/// Names the user at a remote address: `node` for a node, and `anonymous` for an unauthenticated client.
pub type Authenticator = Arc<dyn Fn(SocketAddr) -> String + Send + Sync>;

/// The result of a TLS handshake.
pub struct Handshake {
    /// The client's verified certificate, if it sent one.
    pub certificate: Option<PeerCertificate>,
    /// Both sides have agreed on HTTP/2.
    pub is_http2: bool,
    /// Set on an etcd port that has its own certificate. `certificate` is then `None`.
    pub port_client: Option<PortClient>,
}

/// A client of an etcd port that has its own certificate. To the cluster it is anonymous, whatever its certificate says.
pub struct PortClient {
    /// The port's own authority has issued its certificate.
    pub is_certified: bool,
    /// The user of the port's namespace that its certificate names, if the port has `client-cert-auth`.
    pub user: Option<String>,
}

/// A user whose token a connection has carried.
struct Login {
    caller: Caller,
    /// The token key under which it opened its first call that may stay open.
    streams_key: Option<Bytes>,
}

/// One inbound connection. It is plaintext unless a handshake completes before its first request.
pub struct Session {
    pub permit: Arc<ConnectionPermit>,
    pub windows: Arc<StreamWindows>,
    address: SocketAddr,
    /// The user that the network's [`Authenticator`] has named.
    authenticated: Option<String>,
    handshake: OnceLock<Handshake>,
    caller: OnceLock<Caller>,
    /// The sender of its calls that have no user.
    sender: OnceLock<Sender>,
    logins: Mutex<Vec<Login>>,
    /// It has made a client's call.
    is_client: AtomicBool,
    /// It has made a call that must end when its user is deleted.
    is_user: AtomicBool,
    /// It has made a key-value call as a user that did not exist.
    is_unknown_user: AtomicBool,
    /// It has made a node's call.
    is_node: AtomicBool,
    /// It carries a stream of Raft messages.
    is_peer_stream: AtomicBool,
    is_confirmed: AtomicBool,
}

/// Sets `flag`, and returns true if it was clear. Most calls find it set, and write nothing.
fn raise(flag: &AtomicBool) -> bool {
    !flag.load(Ordering::SeqCst) && !flag.swap(true, Ordering::SeqCst)
}

impl Session {
    pub fn new(
        permit: Arc<ConnectionPermit>,
        address: SocketAddr,
        authenticated: Option<String>,
    ) -> Arc<Self> {
        Arc::new(Self {
            permit,
            windows: Arc::default(),
            address,
            authenticated,
            handshake: OnceLock::new(),
            caller: OnceLock::new(),
            sender: OnceLock::new(),
            logins: Mutex::default(),
            is_client: AtomicBool::new(false),
            is_user: AtomicBool::new(false),
            is_unknown_user: AtomicBool::new(false),
            is_node: AtomicBool::new(false),
            is_peer_stream: AtomicBool::new(false),
            is_confirmed: AtomicBool::new(false),
        })
    }

    pub fn complete(&self, handshake: Handshake) {
        self.handshake.get_or_init(|| handshake);
    }

    pub fn certificate(&self) -> Option<&PeerCertificate> {
        self.handshake.get()?.certificate.as_ref()
    }

    pub fn port_client(&self) -> Option<&PortClient> {
        self.handshake.get()?.port_client.as_ref()
    }

    pub fn has_agreed_on_http2(&self) -> bool {
        self.handshake.get().is_some_and(|handshake| handshake.is_http2)
    }

    pub fn has_tls(&self) -> bool {
        self.handshake.get().is_some()
    }

    pub fn user(&self) -> &str {
        let certified = self.certificate().map(|certificate| &certificate.info.name);
        certified.or(self.authenticated.as_ref()).map_or(ANONYMOUS, String::as_str)
    }

    pub fn credentials(&self) -> Credentials {
        match self.certificate().is_some() || self.authenticated.is_some() {
            true if self.user() == NODE => Credentials::Node,
            true => Credentials::User,
            false if self.has_tls() => Credentials::Anonymous,
            false => Credentials::Plaintext,
        }
    }

    /// The connection's client. Only a request may ask, because the handshake is over by then.
    pub(super) fn caller(&self, authority: &Arc<Authority>) -> &Caller {
        self.caller.get_or_init(|| authority.caller(self.identity(self.user())))
    }

    pub fn identity(&self, user: &str) -> Identity {
        let serial = self.certificate().map(|it| it.info.serial.clone()).unwrap_or_default();
        Identity { user: user.to_owned(), serial, address: self.address.to_string() }
    }

    /// The sender and the deadline of a call whose caller is known.
    pub fn requester<B>(&self, admission: &Admission, request: &Request<B>) -> Requester {
        let caller = request.extensions().get::<Caller>();
        let sender = match caller.map(|it| &it.identity().user).filter(|user| *user != ANONYMOUS) {
            Some(user) => admission.sender(SenderName::User(user.clone())),
            None => {
                let register = || admission.sender(self.name_without_user(request));
                self.sender.get_or_init(register).clone()
            }
        };
        let mut requester = Requester::new(sender);
        requester.deadline = admission.deadline_of(request.headers());
        requester
    }

    /// The sender of the calls that have no user. The user agent grants nothing: it only selects the row in `top`.
    fn name_without_user<B>(&self, request: &Request<B>) -> SenderName {
        let is_peer = match self.credentials() {
            Credentials::Node => true,
            Credentials::Plaintext => {
                let user_agent = request.headers().get(USER_AGENT);
                user_agent.is_some_and(|it| it.as_bytes().starts_with(PEER_USER_AGENT.as_bytes()))
            }
            Credentials::User | Credentials::Anonymous => false,
        };
        let address = self.address.to_string();
        if is_peer { SenderName::Peer(address) } else { SenderName::Connection(address) }
    }

    /// Attaches [`Self::requester`] to a call. Returns where its response goes.
    pub fn attach_requester<B>(
        &self,
        admission: &Admission,
        request: &mut Request<B>,
    ) -> Destination {
        let requester = self.requester(admission, request);
        let sender = requester.sender.clone();
        request.extensions_mut().insert(requester);
        Destination {
            budget: admission.responses().clone(),
            sender,
            connection: self.permit.clone(),
        }
    }

    pub fn host(&self) -> IpAddr {
        self.address.ip()
    }

    /// The caller of a call with a valid token of `password`, and true if it is that user's first on this connection.
    pub(super) fn login(
        &self,
        authority: &Arc<Authority>,
        password: &Password,
        stays_open: bool,
    ) -> Result<(Caller, bool), ServerError> {
        let mut logins = self.logins.lock();
        let found = logins.iter().position(|it| it.caller.identity().user == password.user);
        let at = found.unwrap_or(logins.len());
        if at == LOGINS_MAX {
            return Err(ServerError::Busy { what: "this connection's list of users" });
        }
        if found.is_none() {
            let caller = authority.caller(self.identity(&password.user));
            logins.push(Login { caller, streams_key: None });
        }
        if stays_open {
            logins[at].streams_key.get_or_insert_with(|| password.token_key.clone());
        }
        Ok((logins[at].caller.clone(), found.is_none()))
    }

    /// True if it may have a call open for a user whose password has since been changed or deleted.
    pub(super) fn has_ended_login(&self, policy: &Policy) -> bool {
        self.logins.lock().iter().any(|login| {
            let current = password_of(policy, &login.caller.identity().user);
            login.streams_key.is_some()
                && login.streams_key.as_ref() != current.map(|it| &it.token_key)
        })
    }

    /// Records an admitted call, so that a stricter policy ends the streams that it may have opened.
    pub(super) fn record(&self, rule: Rule, is_peer_stream: bool) {
        raise(if rule == Rule::Node { &self.is_node } else { &self.is_client });
        if is_peer_stream {
            raise(&self.is_peer_stream);
        }
    }

    /// Records a call that was admitted because its user exists, or because nothing is checked yet. Returns true for
    /// the connection's first.
    pub(super) fn record_user(&self) -> bool {
        raise(&self.is_user)
    }

    /// Records a call that an etcd namespace has admitted, and not the cluster. The TLS level then concerns it only if
    /// it is plaintext.
    pub fn record_namespace_client(&self) {
        if !self.has_tls() {
            raise(&self.is_client);
        }
        self.confirm();
    }

    /// Lets the connection evict those of other users.
    pub fn confirm(&self) {
        if raise(&self.is_confirmed) {
            self.permit.confirm();
        }
    }

    /// Records a key-value call of a user that does not exist.
    pub(super) fn record_unknown_user(&self) {
        raise(&self.is_unknown_user);
    }

    /// True if its user has been deleted or created since its streams were opened. Those of a new user were neither
    /// counted nor audited.
    pub(super) fn has_another_user(&self) -> bool {
        let tenant = self.caller.get().and_then(Caller::tenant);
        let is_user = self.is_user.load(Ordering::SeqCst);
        match tenant.is_some_and(|it| it.is_locked_out()) {
            true => is_user,
            false => !is_user && self.is_unknown_user.load(Ordering::SeqCst),
        }
    }

    /// The strictest rule among the streams that it may have open.
    pub(super) fn streams_rule(&self) -> Rule {
        match &self.is_peer_stream {
            stream if stream.load(Ordering::SeqCst) => Rule::Node,
            _ if self.is_client.load(Ordering::SeqCst) => Rule::Connected,
            _ => Rule::Open,
        }
    }

    pub(super) fn has_called_as_node(&self) -> bool {
        self.is_node.load(Ordering::SeqCst)
    }

    pub(super) fn is_plaintext_client(&self) -> bool {
        !self.has_tls()
            && self.is_client.load(Ordering::SeqCst)
            && !self.is_node.load(Ordering::SeqCst)
    }

    pub(super) fn is_plaintext_peer_stream(&self) -> bool {
        !self.has_tls() && self.is_peer_stream.load(Ordering::SeqCst)
    }
}

/// The session on which a call has arrived.
pub fn session_of(extensions: &http::Extensions) -> Result<Arc<Session>, ServerError> {
    let missing = || ServerError::Invalid("this call must arrive on the gRPC port".to_owned());
    extensions.get::<Arc<Session>>().cloned().ok_or_else(missing)
}
