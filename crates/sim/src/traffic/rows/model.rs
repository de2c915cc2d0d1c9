//! What one worker knows about its raw rows. It writes each key only once, so a key's value never changes.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_client::KvPair;
use cribwork_types::KeyRange;

struct Row {
    value: Bytes,
    /// False once a write of this key has failed. That write may take effect at any later time.
    is_certain: bool,
}

/// The rows that exist or may exist. Every other key in the span is absent.
pub(super) struct Model {
    span: KeyRange,
    rows: BTreeMap<Bytes, Row>,
}

impl Model {
    pub(super) fn new(span: KeyRange) -> Self {
        Self { span, rows: BTreeMap::new() }
    }

    /// The keys that only this worker writes.
    pub(super) fn span(&self) -> &KeyRange {
        &self.span
    }

    /// The keys in `span` that exist for certain.
    pub(super) fn certain(&self, span: &KeyRange) -> Vec<Bytes> {
        let rows = self.rows.iter().filter(|(key, row)| row.is_certain && span.contains(key));
        rows.map(|(key, _)| key.clone()).collect()
    }

    /// Notes a put of new keys.
    pub(super) fn put(&mut self, keys: Vec<Bytes>, value: &Bytes, succeeded: bool) {
        let row = |key| (key, Row { value: value.clone(), is_certain: succeeded });
        self.rows.extend(keys.into_iter().map(row));
    }

    /// Notes a deletion of the keys that `is_deleted` accepts.
    pub(super) fn delete(&mut self, is_deleted: impl Fn(&Bytes) -> bool, succeeded: bool) {
        self.rows.retain(|key, row| {
            let is_hit = row.is_certain && is_deleted(key);
            row.is_certain &= !is_hit;
            !(is_hit && succeeded)
        });
    }

    /// What is wrong with the `rows` that a scan of `span` has returned, if anything. Other workers' rows must only be
    /// in order.
    pub(super) fn flaw_in_scan(
        &self,
        span: &KeyRange,
        (limit, reverse): (u32, bool),
        rows: &[KvPair],
    ) -> Option<String> {
        let is_disorder = |pair: &&[KvPair]| {
            if reverse { pair[0].0 <= pair[1].0 } else { pair[0].0 >= pair[1].0 }
        };
        if let Some(pair) = rows.windows(2).find(is_disorder) {
            return Some(format!("{:?} follows {:?}", pair[1].0, pair[0].0));
        }
        if rows.len() > limit as usize {
            return Some(format!("{} rows exceed the limit", rows.len()));
        }
        // A scan that reached its limit says nothing about the keys after its last row.
        let last = rows.last().filter(|_| rows.len() == limit as usize).map(|(key, _)| key);
        let is_reached =
            |key: &Bytes| last.is_none_or(|last| if reverse { key >= last } else { key <= last });
        self.flaw_in_read(|key| span.contains(key) && is_reached(key), rows)
    }

    /// What is wrong with the `rows` of a read of the keys that `is_read` accepts, if anything.
    pub(super) fn flaw_in_read(
        &self,
        is_read: impl Fn(&Bytes) -> bool,
        rows: &[KvPair],
    ) -> Option<String> {
        let mut found = BTreeMap::new();
        for (key, value) in rows {
            let what = match self.rows.get(key) {
                _ if found.insert(key, value).is_some() => "is repeated",
                _ if !is_read(key) => "was not asked for",
                None if self.span.contains(key) => "was deleted",
                Some(row) if row.value != value => "has a wrong value",
                _ => continue,
            };
            return Some(format!("{key:?} {what}"));
        }
        let mut expected = self.rows.iter().filter(|(key, row)| row.is_certain && is_read(key));
        expected
            .find(|(key, _)| !found.contains_key(key))
            .map(|(key, _)| format!("{key:?} is lost"))
    }

    /// What is wrong with a count of the keys in the span, if anything.
    pub(super) fn flaw_in_count(&self, count: u64) -> Option<String> {
        let possible = self.certain(&self.span).len() as u64..=self.rows.len() as u64;
        (!possible.contains(&count)).then(|| format!("it counts {count} keys, not {possible:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_repeated_and_deleted_rows_are_reported() {
        let (mut model, value) = (Model::new(KeyRange::new("b", "y")), Bytes::from("v"));
        model.put(["c", "d", "e", "f"].map(Bytes::from).into(), &value, true);
        model.put(vec!["g".into()], &value, false);
        model.delete(|key| key == "d" || key == "g", true);
        model.delete(|key| key == "e", false);
        let flaw = |keys: &'static str, limit, reverse| {
            let rows: Vec<KvPair> =
                keys.split(' ').map(|key| (key.into(), value.clone())).collect();
            model
                .flaw_in_scan(&KeyRange::new("a", "z"), (limit, reverse), &rows)
                .unwrap_or_default()
        };
        assert_eq!([flaw("c f", 9, false), flaw("a c e f g y", 9, false)], ["", ""]);
        assert_eq!([flaw("a c", 2, false), flaw("g f", 2, true)], ["", ""]);
        assert_eq!(flaw("c e", 9, false), "b\"f\" is lost");
        assert_eq!(flaw("g e", 2, true), "b\"f\" is lost");
        assert_eq!(flaw("c d f", 9, false), "b\"d\" was deleted");
        assert_eq!(flaw("c f f", 9, false), "b\"f\" follows b\"f\"");
        assert_eq!(flaw("c f z", 9, false), "b\"z\" was not asked for");
        assert_eq!(
            [1, 2, 4, 5].map(|keys| model.flaw_in_count(keys).is_some()),
            [true, false, false, true]
        );
    }
}
