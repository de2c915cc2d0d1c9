//! The keys of a request to a keyspace: checks them, and converts raw keys to and from their stored form.

use bytes::Bytes;
use cribwork_mvcc::MvccError;
use cribwork_proto::keyspace::{Field, Keyed, error_keys};
use cribwork_proto::kvrpcpb::{KeyError, KvPair};
use cribwork_types::keyspace::{Mode, PREFIX_BYTES, Prefix, RAW_KEY_BYTES_MAX};
use cribwork_types::redact::Shown;
use cribwork_types::{KeyRange, key, mutant};

use crate::request::failure::Failure;
use crate::request::response::{ErrorField, KvResponse};

/// Checks that all keys of a V2 request have one prefix, and returns it; `None` if the request names no key. A span
/// without an end gets that of the keyspace.
pub(crate) fn confine<R: Keyed>(request: &mut R) -> Result<Option<Prefix>, Failure> {
    let (mut prefix, mut outside) = (None, None);
    request.visit_keys(&mut |field| {
        let is_encoded = matches!(field, Field::Rows(..));
        let (start, end) = match field {
            Field::Key(key) => (key, None),
            Field::Span(start, end) | Field::Rows(start, end) => (start, Some(end)),
        };
        // client-java names only the upper bound of a reverse scan.
        let named = end.as_deref().filter(|_| start.is_empty()).unwrap_or(start);
        let own = Prefix::of_key(named).filter(|it| R::MODE.is_none_or(|mode| mode == it.mode));
        let Some(own) = own.filter(|own| *prefix.get_or_insert(*own) == *own) else {
            outside = Some(start.clone());
            return;
        };
        let Some(end) = end else { return };
        let whole = if is_encoded { own.encoded_span() } else { own.span() };
        if *start < whole.start {
            *start = whole.start;
        }
        if end.is_empty() {
            *end = whole.end;
        } else if *end > whole.end {
            outside = Some(end.clone());
        }
    });
    match outside.filter(|_| !mutant!("keyspace-unconfined")) {
        None => Ok(prefix),
        Some(key) => Err(Failure::Refused(format!(
            "invalid key mode: with API V2, all keys of a request start with {} and the id of one keyspace, and {} does not",
            R::MODE.map_or("r or x", |mode| if mode == Mode::Raw { "r" } else { "x" }),
            Shown(&key[..key.len().min(2 * PREFIX_BYTES)]),
        ))),
    }
}

/// Encodes the keys of a confined raw request.
pub(crate) fn encode_raw(request: &mut impl Keyed, prefix: Prefix) -> Result<(), Failure> {
    let mut longest = 0;
    // The keyspace's end stays as it is, because V1 keys may lie between it and its encoding.
    let encode = |plain: &mut Bytes| {
        if Prefix::of_key(plain) == Some(prefix) {
            *plain = key::encode(plain).into();
        }
    };
    request.visit_keys(&mut |field| match field {
        Field::Key(key) => {
            longest = longest.max(key.len());
            encode(key);
        }
        Field::Span(start, end) | Field::Rows(start, end) => {
            [start, end].into_iter().for_each(encode)
        }
    });
    if longest > RAW_KEY_BYTES_MAX {
        let [length, most] = [longest, RAW_KEY_BYTES_MAX].map(|it| it - PREFIX_BYTES);
        let why = format!("a raw key of {length} bytes, at most {most} are allowed in a keyspace");
        return Err(Failure::Refused(why));
    }
    Ok(())
}

/// Decodes the keys of a keyspace's raw rows.
pub(crate) fn decode_rows(rows: &mut [KvPair]) -> Result<(), Failure> {
    for row in rows {
        row.key = key::decode(&row.key).map_err(MvccError::from)?.into();
    }
    Ok(())
}

/// Leaves only keys and regions of the keyspace in an outcome. Clients fail on any other key, even an empty one.
pub(crate) fn show<A: KvResponse>(outcome: &mut Result<A, Failure>, prefix: Prefix) {
    let replace_foreign = |error: &mut KeyError| {
        let foreign =
            error_keys(error).into_iter().filter(|key| Prefix::of_key(key) != Some(prefix));
        foreign.for_each(|key| *key = prefix.add_to(&[]));
    };
    match outcome {
        Ok(response) => match response.error_field() {
            ErrorField::Key(error) => error.as_deref_mut().into_iter().for_each(replace_foreign),
            ErrorField::Keys(errors) => errors.iter_mut().for_each(replace_foreign),
            ErrorField::Text(_) | ErrorField::Pairs(_) => {}
        },
        Err(Failure::Key(error)) => replace_foreign(error),
        Err(Failure::Region(error)) => {
            if let Some(changed) = &mut error.epoch_not_match {
                let own = prefix.encoded_span();
                changed.current_regions.retain(|it| {
                    own.overlaps(&KeyRange::new(it.start_key.clone(), it.end_key.clone()))
                });
            }
        }
        Err(_) => {}
    }
}
