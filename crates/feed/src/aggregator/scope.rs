//! Which keys of its spans a feed sees: those outside keyspaces, those of one keyspace, or all.

use cribwork_proto::keyspace::Scope;
use cribwork_rpc::ServerError;
use cribwork_rpc::keyspace_error::find_enabled;
use cribwork_types::keyspace::{DEFAULT_NAME, KeyspaceId, Mode, Prefix};
use cribwork_types::{Cf, SpanSet};

use crate::parts::FeedParts;

#[derive(Clone, Copy)]
pub(crate) enum FeedScope {
    V1,
    Keyspace(KeyspaceId),
    All,
}

impl FeedScope {
    /// Checks the user keys of a request. Its first use creates the keyspace `DEFAULT`.
    pub(crate) async fn of(
        parts: &FeedParts,
        scope: Scope,
        spans: &SpanSet,
    ) -> Result<Self, ServerError> {
        let prefix = match scope {
            Scope::V1 => return Ok(Self::V1),
            Scope::All => return Ok(Self::All),
            Scope::Keyspace => Prefix::of_spans(spans.spans()).filter(|it| it.mode == Mode::Txn),
        };
        let outside = || ServerError::Invalid("the spans do not lie in one keyspace".to_owned());
        let (id, service) = (prefix.ok_or_else(outside)?.id, parts.client.keyspaces());
        match find_enabled(&service.all().await?, id) {
            Ok(_) => {}
            Err(_) if id == KeyspaceId::DEFAULT => drop(service.create_named(DEFAULT_NAME).await?),
            Err(error) => return Err(error.into()),
        }
        Ok(Self::Keyspace(id))
    }

    /// The part of the encoded `spans` that the feed may see now.
    pub(super) async fn narrow(
        self,
        parts: &FeedParts,
        spans: &SpanSet,
    ) -> Result<SpanSet, ServerError> {
        let service = parts.client.keyspaces();
        match self {
            Self::All => Ok(spans.clone()),
            Self::Keyspace(id) => {
                Ok(find_enabled(&service.all().await?, id).map(|_| spans.clone())?)
            }
            Self::V1 => {
                let keyspaces = service.all().await?;
                let reserved = keyspaces.iter().flat_map(|it| KeyspaceId(it.id).rows(Cf::Write));
                let why = "these keys belong to a keyspace; name it with --keyspace";
                let rest = Some(spans.without(&reserved.collect())).filter(|it| !it.is_empty());
                rest.ok_or_else(|| ServerError::Invalid(why.to_owned()))
            }
        }
    }
}
