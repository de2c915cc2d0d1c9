//! Write coalescing: drops writes that a later entry of the same apply batch replaces.
//!
//! A follower applies many entries in one write. Often one locks a key and a later one removes the lock. Each row costs
//! a memtable search, so only the last write of each key goes to the engine.

use std::collections::HashSet;

use cribwork_types::Mutation;

/// Drops the mutations from index `first` on that a later mutation of the same key replaces. The result has the same
/// effect.
pub(crate) fn coalesce_writes(mutations: &mut Vec<Mutation>, first: usize) {
    let mut stays = Vec::with_capacity(mutations.len() - first);
    {
        let mut written = HashSet::with_capacity(mutations.len() - first);
        for mutation in mutations[first..].iter().rev() {
            stays.push(match mutation {
                Mutation::Put { cf, key, .. } | Mutation::Delete { cf, key } => {
                    written.insert((*cf, &key[..]))
                }
                Mutation::DeleteRange { .. } => true,
            });
        }
    }
    let mut index = 0;
    mutations.retain(|_| {
        index += 1;
        index <= first || stays.pop().unwrap_or(true)
    });
}

#[cfg(test)]
mod tests {
    use cribwork_engine::{Engine, MemoryEngine};
    use cribwork_types::{Cf, KeyRange, WriteBatch};
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_the_last_write_of_a_key_stays() {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Lock, "k", "of an earlier step");
        batch.put(Cf::Lock, "k", "lock");
        batch.put(Cf::Lock, "other", "lock");
        batch.put(Cf::Write, "k", "commit");
        batch.delete(Cf::Lock, "k");
        coalesce_writes(&mut batch.mutations, 1);
        let mut left = WriteBatch::new();
        left.put(Cf::Lock, "k", "of an earlier step");
        left.put(Cf::Lock, "other", "lock");
        left.put(Cf::Write, "k", "commit");
        left.delete(Cf::Lock, "k");
        assert_eq!(batch, left);
    }

    fn mutation() -> impl Strategy<Value = (u8, u8, u8)> {
        (0..5u8, 0..4u8, 0..5u8)
    }

    proptest! {
        #[test]
        fn the_store_holds_the_same(
            steps in proptest::collection::vec(mutation(), 0..24),
            first in 0..24usize,
        ) {
            let key = |number: u8| vec![b'a' + number];
            let mut batch = WriteBatch::new();
            for (at, (kind, number, end)) in steps.into_iter().enumerate() {
                match kind {
                    0 => batch.delete(Cf::Lock, key(number)),
                    1 => batch.delete_range(Cf::Lock, KeyRange::new(key(number), key(end))),
                    _ => batch.put(Cf::Lock, key(number), vec![at as u8]),
                }
            }
            let (all, few) = (MemoryEngine::new(), MemoryEngine::new());
            all.write(&batch).unwrap();
            let first = first.min(batch.mutations.len());
            coalesce_writes(&mut batch.mutations, first);
            few.write(&batch).unwrap();
            for number in 0..4 {
                let of = |engine: &MemoryEngine| engine.get(Cf::Lock, &key(number)).unwrap();
                prop_assert_eq!(of(&all), of(&few));
            }
        }
    }
}
