//! Converts arguments to key spans.

use bytes::Bytes;
pub(crate) use cribwork_console::shapes::with_prefix;
use cribwork_types::KeyRange;

use crate::args::{Delete, Keys, Span};
use crate::output::failure::Failure;

/// What `delete` removes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Target {
    Key(Bytes),
    Span(KeyRange),
    All,
}

impl Target {
    pub(super) fn span(&self) -> KeyRange {
        match self {
            Target::Key(key) => KeyRange::new(key.clone(), [&key[..], &[0]].concat()),
            Target::Span(span) => span.clone(),
            Target::All => KeyRange::all(),
        }
    }
}

/// The spans of `--prefix` and `--span`; none if neither is given.
pub(crate) fn selected(Keys { prefix, span }: &Keys) -> Result<Vec<KeyRange>, Failure> {
    let bounded =
        span.as_chunks::<2>().0.iter().map(|pair| KeyRange::new(pair[0].clone(), pair[1].clone()));
    let spans: Vec<KeyRange> = prefix.iter().cloned().map(with_prefix).chain(bounded).collect();
    if spans.iter().any(KeyRange::is_empty) {
        return Err(Failure::usage("END must be greater than START", "put the lower bound first"));
    }
    Ok(spans)
}

pub(super) fn to_read(Span { start, end, prefix }: Span) -> Result<KeyRange, Failure> {
    match (start, end) {
        (None, _) => Ok(KeyRange::all()),
        (Some(start), None) if prefix => Ok(with_prefix(start)),
        (Some(start), Some(end)) => Ok(KeyRange { start, end }),
        (Some(_), None) => Err(Failure::usage(
            "START was given without END",
            "add --prefix to select the keys that start with it, or pass \"\" as END for no upper bound",
        )),
    }
}

/// Rejects empty bounds: an empty argument is more likely an unset shell variable than an intended open bound.
pub(super) fn to_delete(delete: Delete) -> Result<Target, Failure> {
    let Delete { key, prefix, end, from_key, all, consent: _ } = delete;
    if all {
        return Ok(Target::All);
    }
    let key = key.unwrap_or_default();
    if key.is_empty() {
        let hint = "specify a key (the lowest is 0x00); to delete all keys, use --all";
        return Err(Failure::usage("KEY is empty", hint));
    }
    let span = match end {
        Some(end) if end.is_empty() => {
            let hint = "specify a key; to delete KEY and all keys after it, use --from-key";
            return Err(Failure::usage("--end is empty", hint));
        }
        Some(end) => KeyRange { start: key, end },
        None if from_key => KeyRange { start: key, end: Bytes::new() },
        None if prefix => with_prefix(key),
        None => return Ok(Target::Key(key)),
    };
    if span.is_empty() {
        return Err(Failure::usage("--end must be greater than KEY", "put the lower bound first"));
    }
    Ok(Target::Span(span))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_arguments_do_not_remove_everything() {
        let target = |key: &'static str, prefix, end: Option<&'static str>| {
            let (key, end) = (Some(key.into()), end.map(Bytes::from));
            to_delete(Delete {
                key,
                prefix,
                end,
                from_key: false,
                all: false,
                consent: Default::default(),
            })
            .ok()
        };
        assert_eq!(target("", true, None), None);
        assert_eq!(target("", false, Some("")), None);
        assert_eq!(target("", false, None), None);
        assert_eq!(target("b", false, Some("a")), None);
        assert_eq!(target("", false, Some("a")), None);
        assert_eq!(target("a", false, Some("")), None);
        assert_eq!(target("a", false, Some("b")), Some(Target::Span(KeyRange::new("a", "b"))));
        assert_eq!(target("a", false, None), Some(Target::Key("a".into())));
    }
}
