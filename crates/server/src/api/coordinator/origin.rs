//! Refuses a `read_ts` that may be from another history of the keys, such as that before a restore.
//!
//! A restore writes new versions without their receipts, so no store could recognise a repeated `Commit`. The placement
//! leader checks the timestamp as it does the position of a feed.

use std::time::Duration;

use cribwork_pd::{CursorService, PlacementDriver};
use cribwork_proto::cribwork::feed::CheckRequest;
use cribwork_proto::cribwork::feed::cursors_server::Cursors;
use cribwork_rpc::ServerError;
use cribwork_types::feed::Position;
use cribwork_types::keyspace::Prefix;
use cribwork_types::{KeyRange, Timestamp, mutant};
use tonic::{Code, Request};

use super::rights::Coordinated;

pub(super) const TOO_OLD: &str = "CW-TXN-TOO-OLD";
/// A younger snapshot is not checked, which saves nearly all calls a round trip. Replacing a cluster takes longer.
const CHECKED_AGE: Duration = Duration::from_secs(1);
/// The check covers the keys that share at most this many bytes with those of the request.
const PREFIX_BYTES_MAX: usize = 256;

/// The error for a `read_ts` from before a break in the history of the keys.
pub(super) fn too_old(message: String) -> ServerError {
    ServerError::Remote {
        grpc: Code::FailedPrecondition,
        code: TOO_OLD.to_owned(),
        message,
        hint: "run the transaction again, unless the response to an earlier Commit was lost"
            .to_owned(),
    }
}

/// The keys with the longest prefix that all `bounds` have; `None` if there are none.
fn covering(bounds: &[&[u8]]) -> Option<KeyRange> {
    let (first, others) = bounds.split_first()?;
    let shared = |other: &&[u8]| first.iter().zip(*other).take_while(|(a, b)| a == b).count();
    let length = others.iter().map(shared).fold(first.len().min(PREFIX_BYTES_MAX), usize::min);
    Some(KeyRange::prefix(&first[..length]))
}

/// Fails if the `read_ts` of `request`, whose keyspace has `prefix`, is not known to belong to this history.
pub(super) async fn check_origin(
    placement: PlacementDriver,
    request: &impl Coordinated,
    prefix: Option<Prefix>,
) -> Result<(), ServerError> {
    let read_ts = Timestamp(request.read_ts());
    if placement.age_of(read_ts) < CHECKED_AGE || mutant!("commit-crosses-restore") {
        return Ok(());
    }
    let Some(keys) = covering(&request.bounds()) else { return Ok(()) };
    let keys = prefix.map(|it| it.add_to_span(&keys)).unwrap_or(keys);
    let after = Some(Position::at(read_ts).into());
    let check = CheckRequest { after, spans: vec![keys.into()], ..Default::default() };
    let Err(status) = CursorService::new(placement).check(Request::new(check)).await else {
        return Ok(());
    };
    match status.code() {
        Code::OutOfRange => {
            Err(too_old(format!("the read_ts may be of another history: {}", status.message())))
        }
        // The cluster is too old to record restores, or the client refuses the timestamp by itself.
        Code::FailedPrecondition | Code::Unimplemented | Code::InvalidArgument => Ok(()),
        _ => Err(status.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checked_keys_cover_all_bounds() {
        assert_eq!(covering(&[b"job/1", b"job/", b"job0"]), Some(KeyRange::prefix("job")));
        assert_eq!(covering(&[b"job/", b""]), Some(KeyRange::all()));
        assert_eq!(covering(&[&[7; 300]]), Some(KeyRange::prefix([7; PREFIX_BYTES_MAX])));
        assert_eq!(covering(&[]), None);
    }
}
