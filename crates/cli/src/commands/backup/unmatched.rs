//! Names the selected spans that hold no key, because they may be mistyped.

use cribwork_types::KeyRange;
use cribwork_types::keyspace::KeyspaceId;

/// A keyspace has one span for each API, and most applications use only one. So it counts only if both are empty.
pub(super) fn describe(empty: &[KeyRange]) -> impl Iterator<Item = String> {
    empty.iter().filter_map(|span| {
        match KeyspaceId::of_key(&span.start).map(KeyspaceId::spans).filter(|it| it.contains(span))
        {
            Some([one, other]) => {
                (*span == one && empty.contains(&other)).then(|| "the keyspace".to_owned())
            }
            None => Some(span.to_string()),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keyspace_is_named_once_and_only_if_both_apis_are_unused() {
        let described = |empty: &[KeyRange]| describe(empty).collect::<Vec<_>>();
        let spans = KeyspaceId::candidates("shop").next().unwrap().spans();
        assert_eq!(described(&spans), ["the keyspace"]);
        assert!(spans.chunks(1).all(|one| described(one).is_empty()));
        assert_eq!(described(&[KeyRange::all()]), [KeyRange::all().to_string()]);
    }
}
