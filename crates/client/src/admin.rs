//! The admin API. Any node can serve it, so the client tries the endpoints and the cluster's members in turn.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::cribwork::{admin, security};
use cribwork_types::{RangeId, Runtime, RuntimeExt, StoreId};
use parking_lot::Mutex;

use crate::channel::endpoints::{Survey, in_turn, is_tls_code, none_responds};
use crate::channel::{AdminChannel, ChannelError, Connector, PdChannel};
use crate::routing::backoff::Backoff;
use crate::routing::call::grown;
use crate::routing::preferred::Preferred;
use crate::routing::request::Effect;
use crate::routing::roster::Roster;
use crate::validate::checked_key;
use crate::{ClientError, ClientOptions, GrpcConnector, Probed};

/// Ranges in one page.
const PAGE: u32 = 1024;
/// How long a read waits for one endpoint before it tries the next. A node retries for up to three seconds while it
/// finds no placement leader.
const READ_TIMEOUT: Duration = Duration::from_secs(4);
/// The name of the call that initialises a cluster.
const INIT: &str = "init";

/// A client for inspecting and administering a cluster. Cheap to clone.
#[derive(Clone)]
pub struct AdminClient {
    options: Arc<ClientOptions>,
    connector: Arc<dyn Connector>,
    runtime: Arc<dyn Runtime>,
    deadline: Option<Duration>,
    /// Which endpoints are known to belong to the cluster. Shared by all clones.
    survey: Arc<Mutex<Survey>>,
    preferred: Preferred,
    roster: Roster,
}

/// What the nodes have said to one round of attempts.
#[derive(Default)]
struct Round {
    /// The last refusal that concerns only the node that has sent it.
    refusal: Option<ChannelError>,
    /// A node has asked for another attempt.
    is_cluster_busy: bool,
    /// The nodes to which there was no connection.
    unreached: usize,
}

/// True for a refusal because of a certificate, or by a node of another cluster.
fn is_of_one_node(error: &ChannelError) -> bool {
    error.is_wrong_cluster()
        || matches!(error, ChannelError::Refused { code, .. } if is_tls_code(code))
}

impl AdminClient {
    /// Creates a client with the default options on the current tokio runtime. `endpoints` are the gRPC addresses
    /// (`host:port`) of one or more nodes. Each call opens its own connection, so unlike [`crate::Client::admin`] this
    /// works before the cluster is initialised.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] outside a tokio runtime.
    pub fn from_endpoints(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, ClientError> {
        Self::from_options(ClientOptions::new(endpoints))
    }

    /// As [`Self::from_endpoints`], with custom timeouts.
    ///
    /// # Errors
    /// As [`Self::from_endpoints`].
    pub fn from_options(options: ClientOptions) -> Result<Self, ClientError> {
        Ok(Self::new(options, crate::runtime::current()?))
    }

    /// Creates a gRPC client with the clock, randomness and tasks of `runtime`. Each call opens its own connection. In
    /// a tokio program, [`Self::from_endpoints`] is simpler.
    pub fn new(options: ClientOptions, runtime: Arc<dyn Runtime>) -> Self {
        let connector =
            GrpcConnector::new(runtime.clone(), options.connect_timeout, options.attempt_timeout);
        Self::with_connector(options, Arc::new(connector), runtime)
    }

    /// Creates a client that uses a custom [`Connector`].
    pub fn with_connector(
        options: ClientOptions,
        connector: Arc<dyn Connector>,
        runtime: Arc<dyn Runtime>,
    ) -> Self {
        Self {
            options: Arc::new(options),
            connector,
            runtime,
            deadline: None,
            survey: Arc::default(),
            preferred: Preferred::default(),
            roster: Roster::default(),
        }
    }

    /// Shares the choice of an endpoint with the other calls of a client.
    pub(crate) fn preferring(self, preferred: Preferred) -> Self {
        Self { preferred, ..self }
    }

    /// Also tries the members that `pd` knows.
    pub(crate) fn with_members_of(self, pd: Arc<dyn PdChannel>) -> Self {
        Self { roster: Roster::of(pd), ..self }
    }

    /// Returns a clone with a different timeout per call.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        let options = ClientOptions { timeout, ..(*self.options).clone() };
        Self { options: Arc::new(options), ..self.clone() }
    }

    /// Returns the time on this client's monotonic clock, for [`Self::with_deadline`].
    pub fn now(&self) -> Duration {
        self.runtime.now()
    }

    /// Returns a clone whose calls all end by `deadline`, a time on the clock of [`Self::now`].
    pub fn with_deadline(&self, deadline: Option<Duration>) -> Self {
        Self { deadline, ..self.clone() }
    }

    /// Finds out what runs at `endpoint`, within [`ClientOptions::connect_timeout`]. This needs no quorum.
    pub async fn probe(&self, endpoint: &str) -> Probed {
        let left = self.call_deadline().saturating_sub(self.runtime.now());
        let limit = self.options.connect_timeout.min(left);
        let probed = self.runtime.timeout(limit, self.connector.probe(endpoint));
        probed.await.unwrap_or(Probed::Inconclusive)
    }

    /// Initialises a cluster from the node at the first endpoint and the nodes on its join list.
    ///
    /// # Errors
    /// [`ClientError`]; nothing was written unless it is [`ClientError::Unknown`].
    pub async fn init(&self, ranges: u32) -> Result<admin::InitResponse, ClientError> {
        let request = admin::InitRequest { ranges };
        self.call(INIT, Effect::Once, |node| async move { node.init(request).await }).await
    }

    /// Returns a summary of the cluster.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn status(&self) -> Result<admin::StatusResponse, ClientError> {
        self.call("status", Effect::Read, |node| async move { node.status().await }).await
    }

    /// Lists all nodes.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn nodes(&self) -> Result<Vec<admin::NodeInfo>, ClientError> {
        let response = self.call("nodes", Effect::Read, |node| async move { node.nodes().await });
        Ok(response.await?.nodes)
    }

    /// Lists all ranges in key order. They are fetched in pages, so concurrent splits may or may not appear.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn ranges(&self) -> Result<Vec<admin::RangeInfo>, ClientError> {
        let (mut ranges, mut start_key) = (Vec::new(), Bytes::new());
        loop {
            let page = self.ranges_from(start_key.clone(), PAGE).await?;
            let end = page.last().map(|range| range.end.clone()).unwrap_or_default();
            ranges.extend(page);
            if end <= start_key {
                return Ok(ranges);
            }
            start_key = end;
        }
    }

    /// Returns one page of at most `limit` ranges, from the one that contains `start_key`, which has the form of a
    /// bound. The next page starts at the end of the last range.
    #[doc(hidden)]
    pub async fn ranges_from(
        &self,
        start_key: Bytes,
        limit: u32,
    ) -> Result<Vec<admin::RangeInfo>, ClientError> {
        let request = admin::RangesRequest { start_key, limit, query: None };
        let page = self.call("ranges", Effect::Read, move |node| {
            let request = request.clone();
            async move { node.ranges(request).await }
        });
        Ok(page.await?.ranges)
    }

    /// Returns one range; `None` if no range has this id.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn range(&self, id: RangeId) -> Result<Option<admin::RangeInfo>, ClientError> {
        let response =
            self.call("range", Effect::Read, move |node| async move { node.range(id).await });
        Ok(response.await?.range)
    }

    /// Returns the range that contains `key`: a raw key as it is, a transactional key
    /// [encoded](cribwork_types::key::encode). `None` while a split of that range is not fully reported.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn range_of(&self, key: Bytes) -> Result<Option<admin::RangeInfo>, ClientError> {
        let page = self.ranges_from(key.clone(), 1).await?;
        let holds = |range: &admin::RangeInfo| {
            range.start <= key && (range.end.is_empty() || key < range.end)
        };
        Ok(page.into_iter().find(holds))
    }

    /// Splits a range at a user key. Returns the ranges on either side.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn split(&self, key: impl Into<Bytes>) -> Result<admin::SplitResponse, ClientError> {
        let request = admin::SplitRequest { key: checked_key(key)? };
        self.call("split", Effect::Once, move |node| {
            let request = request.clone();
            async move { node.split(request).await }
        })
        .await
    }

    /// Transfers the leadership of a range to its replica on store `to`.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn transfer_leader(&self, range: RangeId, to: StoreId) -> Result<(), ClientError> {
        self.call("transfer leader", Effect::Idempotent, move |node| async move {
            node.transfer_leader(range, to).await
        })
        .await
    }

    /// Starts moving a range's replica from one store to another. With `watch`, only reports the progress.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn move_replica(
        &self,
        range: RangeId,
        from: StoreId,
        to: StoreId,
        watch: bool,
    ) -> Result<admin::Progress, ClientError> {
        let request = admin::MoveReplicaRequest {
            range: range.get(),
            from_store: from.get(),
            to_store: to.get(),
            watch,
        };
        self.call(
            "move replica",
            if watch { Effect::Read } else { Effect::Idempotent },
            move |node| async move { node.move_replica(request).await },
        )
        .await
    }

    /// Starts merging a range with its right neighbour. To only report the progress, set `watched` to the neighbour
    /// that the first response named.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn merge(
        &self,
        range: RangeId,
        watched: Option<RangeId>,
    ) -> Result<admin::Progress, ClientError> {
        let watched = watched.map_or(0, RangeId::get);
        let request = admin::MergeRequest { range: range.get(), watched };
        // A repeated request would merge the next neighbour too.
        let effect = if watched != 0 { Effect::Read } else { Effect::Once };
        self.call("merge", effect, move |node| async move { node.merge(request).await }).await
    }

    /// Starts spreading `ranges` (all ranges if empty) over the stores. With `watch`, only reports the progress.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn scatter(
        &self,
        ranges: &[RangeId],
        watch: bool,
    ) -> Result<admin::Progress, ClientError> {
        let ranges = ranges.iter().copied().map(RangeId::get).collect();
        let request = admin::ScatterRequest { ranges, watch };
        let effect = if watch { Effect::Read } else { Effect::Idempotent };
        self.call("scatter", effect, move |node| {
            let request = request.clone();
            async move { node.scatter(request).await }
        })
        .await
    }

    /// Runs a consistency check: every replica of the range checksums its data at the same log index.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn verify_range(
        &self,
        id: RangeId,
    ) -> Result<admin::VerifyRangeResponse, ClientError> {
        self.call(
            "verify",
            Effect::Idempotent,
            move |node| async move { node.verify_range(id).await },
        )
        .await
    }

    /// Starts moving leaders off a store, or returns the store to service with `undo`. Returns the progress.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn drain(&self, store: StoreId, undo: bool) -> Result<admin::Progress, ClientError> {
        let request = admin::DrainRequest { store: store.get(), undo };
        self.call("drain", Effect::Idempotent, move |node| async move { node.drain(request).await })
            .await
    }

    /// Starts moving all replicas off a store permanently. Returns the progress.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn decommission(&self, store: StoreId) -> Result<admin::Progress, ClientError> {
        let request = admin::DecommissionRequest { store: store.get() };
        self.call("decommission", Effect::Idempotent, move |node| async move {
            node.decommission(request).await
        })
        .await
    }

    /// Returns the placement driver's decisions about a range or a store, with their reasons.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn explain(
        &self,
        subject: admin::explain_request::Subject,
    ) -> Result<admin::ExplainResponse, ClientError> {
        let request = admin::ExplainRequest { subject: Some(subject) };
        self.call("explain", Effect::Read, move |node| async move { node.explain(request).await })
            .await
    }

    /// Returns the cluster setting `key`, or all settings if `key` is empty. If `value` is given, sets it first.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn config(
        &self,
        key: &str,
        value: Option<&str>,
    ) -> Result<Vec<admin::Setting>, ClientError> {
        let effect = if value.is_some() { Effect::Idempotent } else { Effect::Read };
        let request = admin::ConfigRequest { key: key.to_owned(), value: value.map(str::to_owned) };
        let response = self.call("config", effect, move |node| {
            let request = request.clone();
            async move { node.config(request).await }
        });
        Ok(response.await?.settings)
    }

    /// Returns how the cluster sees this client.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn who_am_i(&self) -> Result<security::WhoAmIResponse, ClientError> {
        self.call("whoami", Effect::Read, |node| async move { node.who_am_i().await }).await
    }

    /// Returns one node's copy of the security policy.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn security_policy(&self) -> Result<security::Policy, ClientError> {
        self.call("security policy", Effect::Read, |node| async move {
            node.security_policy(None).await
        })
        .await
    }

    /// Changes the security policy, and returns once every node enforces the change.
    ///
    /// # Errors
    /// [`ClientError`]; a refusal with the code `CW-SECURITY-INCOMPLETE` if the change is stored, but a node is down.
    pub async fn change_security_policy(
        &self,
        change: security::change_request::Change,
    ) -> Result<security::Policy, ClientError> {
        use security::change_request::Change;
        let effect = match change {
            // A second attempt would find nothing to remove, and fail although the first has succeeded.
            Change::DeleteUser(_)
            | Change::DeleteRole(_)
            | Change::RevokeRight(_)
            | Change::RevokeRole(_) => Effect::Once,
            _ => Effect::Idempotent,
        };
        let call = self.call("security policy", effect, move |node| {
            let change = change.clone();
            async move { node.security_policy(Some(change)).await }
        });
        call.await
    }

    /// Returns the security policy for a backup, with the hashes of passwords.
    #[doc(hidden)]
    pub async fn export_policy(&self) -> Result<security::Policy, ClientError> {
        self.call("export policy", Effect::Read, |node| async move { node.export_policy().await })
            .await
    }

    /// Restores the security policy of a backup, and returns once every node enforces it.
    #[doc(hidden)]
    pub async fn import_policy(
        &self,
        request: security::ImportPolicyRequest,
    ) -> Result<(), ClientError> {
        let call = self.call("import policy", Effect::Idempotent, move |node| {
            let request = request.clone();
            async move { node.import_policy(request).await }
        });
        call.await
    }

    /// Sets or removes a user's password.
    ///
    /// # Errors
    /// [`ClientError`].
    #[doc(hidden)]
    pub async fn set_password(
        &self,
        request: security::SetPasswordRequest,
    ) -> Result<(), ClientError> {
        let call = self.call("set a password", Effect::Idempotent, move |node| {
            let request = request.clone();
            async move { node.set_user_password(request).await }
        });
        call.await
    }

    /// Tries the nodes in turn, with backoff between rounds, until one responds or the call times out.
    async fn call<T, F>(
        &self,
        what: &'static str,
        effect: Effect,
        call: impl Fn(Arc<dyn AdminChannel>) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ChannelError>> + Send,
    {
        let deadline = self.call_deadline();
        let (mut backoff, mut timeouts) = (Backoff::default(), 0);
        let (mut lost, mut why) = (false, "no endpoint responded".to_owned());
        loop {
            let first = self.preferred.get();
            let addresses = self.addresses(what, first.as_deref(), deadline).await?;
            let mut round = Round::default();
            for address in &addresses {
                if self.runtime.now() >= deadline {
                    break;
                }
                let until = self.attempt_deadline(effect, timeouts).min(deadline);
                let error = match self.call_one(address, until, &call).await {
                    Ok(response) => {
                        self.on_served(first.as_deref(), address);
                        return Ok(response);
                    }
                    Err(error) => error,
                };
                timeouts += u32::from(self.runtime.now() >= until);
                why = format!("{address}: {error}");
                match error {
                    ChannelError::Unknown(_) if effect == Effect::Once => {
                        return Err(ClientError::Unknown { what, why });
                    }
                    // Another node may have a valid certificate, or still belong to the cluster.
                    _ if is_of_one_node(&error) => round.refusal = Some(error),
                    // The earlier attempt may have run before the right was revoked.
                    _ if lost && error.is_denied() => {
                        return Err(ClientError::Unknown { what, why });
                    }
                    ChannelError::Refused { retryable: false, .. } => {
                        return Err(ClientError::from_channel(what, error));
                    }
                    ChannelError::Refused { .. } => round.is_cluster_busy = true,
                    ChannelError::Unknown(_) => lost = effect != Effect::Read,
                    ChannelError::Unsent(_) => round.unreached += 1,
                    ChannelError::Full(_) => {}
                }
            }
            if round.unreached == addresses.len() && !self.roster.members().is_empty() {
                why = none_responds(&addresses, &why);
            }
            match self.final_refusal(round) {
                Some(refusal) if !lost => return Err(ClientError::from_channel(what, refusal)),
                Some(refusal) if refusal.is_wrong_cluster() => break,
                _ => {}
            }
            let pause = backoff.next(&*self.runtime);
            if self.runtime.now() + pause >= deadline {
                break;
            }
            self.runtime.sleep(pause).await;
        }
        match lost {
            true => Err(ClientError::Unknown { what, why }),
            false => Err(ClientError::Timeout { what, why }),
        }
    }

    /// Records that `address` has answered a call that began while `first` was preferred.
    fn on_served(&self, first: Option<&str>, address: &str) {
        let endpoints = &self.options.endpoints;
        self.preferred.on_served(first, address, endpoints);
        self.roster.follow(endpoints, &self.connector, &self.runtime);
    }

    /// The refusal that ends a call after `round`, if there is one.
    fn final_refusal(&self, round: Round) -> Option<ChannelError> {
        let refusal = round.refusal?;
        if !refusal.is_wrong_cluster() {
            return Some(refusal);
        }
        // A recovered cluster has a new id, which an admin client of its own accepts once the old cluster is gone.
        let goes_on = round.is_cluster_busy || self.roster.forget();
        (!goes_on).then_some(refusal)
    }

    /// Returns the deadline of a call that starts now.
    fn call_deadline(&self) -> Duration {
        let own = self.runtime.now().saturating_add(self.options.timeout);
        self.deadline.map_or(own, |deadline| deadline.min(own))
    }

    /// Returns when to leave an endpoint that does not respond. A change may take long, and is not sent elsewhere.
    fn attempt_deadline(&self, effect: Effect, timeouts: u32) -> Duration {
        match effect == Effect::Read && self.known().len() > 1 {
            true => {
                self.runtime.now().saturating_add(grown(READ_TIMEOUT, timeouts.saturating_mul(2)))
            }
            false => Duration::MAX,
        }
    }

    /// The endpoints and the members.
    pub(crate) fn known(&self) -> Vec<String> {
        in_turn(&self.options.endpoints, self.roster.members())
    }

    /// Returns the addresses for one round: `first`, those that are known to belong to the cluster, and then the others.
    /// Probes all endpoints until the cluster is known.
    async fn addresses(
        &self,
        what: &'static str,
        first: Option<&str>,
        deadline: Duration,
    ) -> Result<Vec<String>, ClientError> {
        let endpoints = &self.options.endpoints;
        let members = self.roster.members();
        if members.is_empty() && self.survey.lock().cluster().is_none() {
            let limit = self.survey_limit(deadline);
            let survey = Survey::take(&*self.runtime, &*self.connector, endpoints, limit).await;
            let survey = survey.map_err(|error| ClientError::from_channel(what, error))?;
            let mut known = self.survey.lock();
            if known.cluster().is_none() {
                *known = survey;
            }
        }
        if what == INIT {
            // The first endpoint decides which join list counts, and only it can resume its own `init`.
            return Ok(endpoints.clone());
        }
        let mut addresses = self.known();
        let survey = self.survey.lock();
        addresses.sort_by_key(|address| {
            let belongs = survey.is_member(address) || !members.is_empty();
            (Some(address.as_str()) != first, !belongs)
        });
        Ok(addresses)
    }

    /// How long a survey may take. A hung endpoint must leave time for the request itself.
    fn survey_limit(&self, deadline: Duration) -> Duration {
        self.options.connect_timeout.min(deadline.saturating_sub(self.runtime.now()) / 2)
    }

    /// Checks the cluster id of an endpoint that did not respond to the survey. A recovered cluster has a new id, so a
    /// different id is rejected only if two clusters respond now.
    async fn check_late(&self, endpoint: &str, deadline: Duration) -> Result<(), ChannelError> {
        let is_late = {
            let survey = self.survey.lock();
            survey.cluster().is_some() && !survey.is_member(endpoint)
        };
        // Once the members are known, the call names their cluster.
        if !is_late || !self.roster.members().is_empty() {
            return Ok(());
        }
        let cluster = match self.with_deadline(Some(deadline)).probe(endpoint).await {
            Probed::Member(cluster) => cluster,
            Probed::Inconclusive => {
                return Err(ChannelError::Unsent("no response".to_owned()));
            }
            _ => return Ok(()),
        };
        if self.survey.lock().add(endpoint, cluster).is_ok() {
            return Ok(());
        }
        let mut others = self.options.endpoints.clone();
        others.retain(|other| other != endpoint);
        let limit = self.survey_limit(deadline);
        let mut survey = Survey::probe(&*self.runtime, &*self.connector, &others, limit).await?;
        survey.add(endpoint, cluster)?;
        *self.survey.lock() = survey;
        Ok(())
    }

    async fn call_one<T, F>(
        &self,
        endpoint: &str,
        deadline: Duration,
        call: impl Fn(Arc<dyn AdminChannel>) -> F,
    ) -> Result<T, ChannelError>
    where
        F: Future<Output = Result<T, ChannelError>> + Send,
    {
        let left = || deadline.saturating_sub(self.runtime.now());
        self.check_late(endpoint, deadline).await?;
        let connector = self.roster.connector().unwrap_or_else(|| self.connector.clone());
        let connecting = async {
            connector.connect_admin(endpoint).await.map_err(|error| match error {
                ChannelError::Unsent(_) => error,
                ChannelError::Refused { ref code, .. } if is_tls_code(code) => error,
                error => ChannelError::Unsent(error.to_string()),
            })
        };
        let limit = self.options.connect_timeout.min(left());
        let node = match self.runtime.timeout(limit, connecting).await {
            Ok(node) => node?,
            Err(timed_out) => return Err(ChannelError::Unsent(timed_out.to_string())),
        };
        self.runtime
            .timeout(left(), call(node))
            .await
            .unwrap_or_else(|timed_out| Err(ChannelError::Unknown(timed_out.to_string())))
    }
}
