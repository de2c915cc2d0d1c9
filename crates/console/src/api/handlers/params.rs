//! Query parameters that several routes have.

use bytes::Bytes;
use cribwork_auth::Space;
use cribwork_types::key;
use cribwork_types::limits::KEY_BYTES_MAX;
use serde::Deserialize;

use crate::api::sources::{Cluster, Target};
use crate::error::ApiError;
use crate::shapes::{Id, parse_bound};

/// A key as on the command line: text, or `0x` and hexadecimal digits.
#[derive(Default, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Key(pub(super) Bytes);

impl TryFrom<String> for Key {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let key = parse_bound(&text)?;
        if key.len() > KEY_BYTES_MAX {
            return Err(format!("a key has at most {KEY_BYTES_MAX} bytes"));
        }
        Ok(Self(key))
    }
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum KeySpace {
    #[default]
    Txn,
    Raw,
}

impl KeySpace {
    pub(super) fn of_rights(self) -> Space {
        match self {
            Self::Txn => Space::Txn,
            Self::Raw => Space::Raw,
        }
    }

    /// A user key in the form that is compared with range bounds. An open bound stays empty.
    pub(super) fn route_key(self, user_key: &Bytes) -> Bytes {
        match self {
            Self::Txn if !user_key.is_empty() => key::encode(user_key).into(),
            _ => user_key.clone(),
        }
    }

    /// The first user key at or above a range bound.
    pub(super) fn user_key(self, bound: &Bytes) -> Bytes {
        match self {
            Self::Txn => key::user_bound(bound),
            Self::Raw => bound.clone(),
        }
    }
}

pub(super) fn checked_limit(limit: usize, max: usize) -> Result<usize, ApiError> {
    if (1..=max).contains(&limit) {
        return Ok(limit);
    }
    Err(ApiError::invalid(format!("limit must be from 1 to {max}"), "omit it for the default"))
}

/// The node of `store`, or else all nodes.
pub(super) fn selected(cluster: &Cluster, store: Option<Id>) -> Result<Vec<Target>, ApiError> {
    Ok(match store {
        Some(Id(store)) => vec![cluster.target(store)?],
        None => cluster.targets(),
    })
}
