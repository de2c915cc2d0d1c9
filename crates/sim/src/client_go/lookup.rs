//! Region lookups over a connection of the model's own. The placement driver shows client-go other bounds than it shows
//! `cribwork-client`.

use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use cribwork_client::RangeLocation;
use cribwork_proto::pdpb::pd_client::PdClient;
use cribwork_proto::pdpb::{GetMembersRequest, GetRegionRequest, RequestHeader};
use parking_lot::Mutex;
use tonic::transport::Channel;

use super::stream::dial;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection to a node, and the header with its cluster's id.
type Link = (PdClient<Channel>, RequestHeader);

pub(super) struct Lookups {
    endpoints: Vec<String>,
    /// The number of connection attempts, which selects the next endpoint, and the link that works.
    state: Mutex<(usize, Option<Link>)>,
}

impl Lookups {
    pub(super) fn new(endpoints: Vec<String>) -> Self {
        Self { endpoints, state: Mutex::default() }
    }

    /// The region that holds `key`.
    pub(super) async fn region(&self, key: Bytes) -> anyhow::Result<Option<RangeLocation>> {
        self.look_up(key, false).await
    }

    /// The region before the one that holds `key`.
    pub(super) async fn previous(&self, key: Bytes) -> anyhow::Result<Option<RangeLocation>> {
        self.look_up(key, true).await
    }

    /// After a failure, the next lookup asks another node.
    async fn look_up(&self, key: Bytes, previous: bool) -> anyhow::Result<Option<RangeLocation>> {
        let answer = tokio::time::timeout(LOOKUP_TIMEOUT, Box::pin(self.ask(key, previous))).await;
        let answer = answer.context("a lookup timed out").and_then(|answer| answer);
        answer.inspect_err(|_| self.state.lock().1 = None)
    }

    async fn ask(&self, key: Bytes, previous: bool) -> anyhow::Result<Option<RangeLocation>> {
        let (mut pd, header) = self.link().await?;
        let request =
            GetRegionRequest { header: Some(header), region_key: key, ..Default::default() };
        let response = match previous {
            true => pd.get_prev_region(request).await?.into_inner(),
            false => pd.get_region(request).await?.into_inner(),
        };
        if let Some(error) = response.header.and_then(|header| header.error) {
            bail!("{}", error.message);
        }
        let Some(region) = response.region else { return Ok(None) };
        let leader = response.leader.and_then(|peer| peer.try_into().ok());
        Ok(Some(RangeLocation { range: region.try_into()?, leader }))
    }

    async fn link(&self) -> anyhow::Result<Link> {
        let attempt = {
            let mut state = self.state.lock();
            if let Some(link) = &state.1 {
                return Ok(link.clone());
            }
            state.0 += 1;
            state.0
        };
        let mut pd = PdClient::new(dial(&self.endpoints[attempt % self.endpoints.len()]).await?);
        let members = pd.get_members(GetMembersRequest::default()).await?.into_inner();
        let cluster_id = members.header.context("a response has no header")?.cluster_id;
        let link = (pd, RequestHeader { cluster_id, ..Default::default() });
        self.state.lock().1 = Some(link.clone());
        Ok(link)
    }
}
