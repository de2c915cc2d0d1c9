//! An engine snapshot with rows on top that are not in the engine yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_engine::{Cursor, EngineError, EngineSnapshot};
use cribwork_types::{Cf, KeyRange, Mutation};

/// Shows a snapshot as it will be once some puts and deletes are applied.
pub(crate) struct Overlay {
    base: Arc<dyn EngineSnapshot>,
    /// A deleted row has no value.
    rows: BTreeMap<Cf, BTreeMap<Bytes, Option<Bytes>>>,
}

impl Overlay {
    /// `mutations` must hold no range deletion.
    pub(crate) fn new<'m>(
        base: Arc<dyn EngineSnapshot>,
        mutations: impl Iterator<Item = &'m Mutation>,
    ) -> Self {
        let mut rows: BTreeMap<Cf, BTreeMap<Bytes, Option<Bytes>>> = BTreeMap::new();
        for mutation in mutations {
            let (cf, key, value) = match mutation {
                Mutation::Put { cf, key, value } => (cf, key, Some(value.clone())),
                Mutation::Delete { cf, key } => (cf, key, None),
                Mutation::DeleteRange { .. } => continue,
            };
            rows.entry(*cf).or_default().insert(key.clone(), value);
        }
        Self { base, rows }
    }

    fn merge<'s>(
        &'s self,
        cf: Cf,
        range: &KeyRange,
        base: Box<dyn Cursor + Send + 's>,
    ) -> Box<dyn Cursor + Send + 's> {
        let Some(rows) = self.rows.get(&cf) else { return base };
        let inside = rows.iter().filter(|(key, _)| range.contains(key));
        let puts = inside.filter_map(|(key, value)| Some((&key[..], &value.as_ref()?[..])));
        Box::new(Merged { base, rows, puts: puts.collect(), forward: true, at: None, more: false })
    }
}

impl EngineSnapshot for Overlay {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match self.rows.get(&cf).and_then(|rows| rows.get(key)) {
            Some(value) => Ok(value.clone()),
            None => self.base.get(cf, key),
        }
    }

    fn cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        self.merge(cf, range, self.base.cursor(cf, range))
    }

    fn versions_cursor(&self, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        self.merge(Cf::Write, range, self.base.versions_cursor(range))
    }
}

/// The row that a [`Merged`] cursor is on.
#[derive(Clone, Copy)]
enum Position {
    Base,
    /// An index into `puts`.
    Put(usize),
}

/// Merges the rows of an overlay into a cursor of its snapshot.
struct Merged<'s> {
    /// On its nearest visible row in the direction of the last move, if `more`.
    base: Box<dyn Cursor + Send + 's>,
    more: bool,
    /// The overlay's rows, which hide those of `base`.
    rows: &'s BTreeMap<Bytes, Option<Bytes>>,
    /// Its puts within the cursor's bounds, in order.
    puts: Vec<(&'s [u8], &'s [u8])>,
    forward: bool,
    at: Option<Position>,
}

impl Merged<'_> {
    fn step_base(&mut self) -> Result<(), EngineError> {
        self.more = if self.forward { self.base.next()? } else { self.base.prev()? };
        Ok(())
    }

    /// Moves to the nearer of the base's next visible row and the next put. `boundary` is the number of puts before the
    /// place from which the cursor moves.
    fn settle(&mut self, boundary: usize) -> Result<bool, EngineError> {
        while self.more && self.rows.contains_key(self.base.key()) {
            self.step_base()?;
        }
        let put = if self.forward { Some(boundary) } else { boundary.checked_sub(1) };
        let is_nearer = |index: &usize| {
            let precedes = |key: &[u8]| !self.more || (key < self.base.key()) == self.forward;
            self.puts.get(*index).is_some_and(|(key, _)| precedes(key))
        };
        self.at = put.filter(is_nearer).map(Position::Put).or(self.more.then_some(Position::Base));
        Ok(self.at.is_some())
    }

    fn step(&mut self, forward: bool) -> Result<bool, EngineError> {
        let Some(at) = self.at else { return Ok(false) };
        let key = self.key();
        let boundary = self.puts.partition_point(|(put, _)| *put < key || (forward && *put == key));
        let turns = std::mem::replace(&mut self.forward, forward) != forward;
        match at {
            Position::Base => self.step_base()?,
            Position::Put(index) if turns => {
                let key = self.puts[index].0;
                self.more =
                    if forward { self.base.seek(key)? } else { self.base.seek_for_prev(key)? };
            }
            Position::Put(_) => {}
        }
        self.settle(boundary)
    }
}

impl Cursor for Merged<'_> {
    fn seek_to_first(&mut self) -> Result<bool, EngineError> {
        (self.forward, self.more) = (true, self.base.seek_to_first()?);
        self.settle(0)
    }

    fn seek_to_last(&mut self) -> Result<bool, EngineError> {
        (self.forward, self.more) = (false, self.base.seek_to_last()?);
        self.settle(self.puts.len())
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        (self.forward, self.more) = (true, self.base.seek(key)?);
        self.settle(self.puts.partition_point(|(put, _)| *put < key))
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        (self.forward, self.more) = (false, self.base.seek_for_prev(key)?);
        self.settle(self.puts.partition_point(|(put, _)| *put <= key))
    }

    fn next(&mut self) -> Result<bool, EngineError> {
        self.step(true)
    }

    fn prev(&mut self) -> Result<bool, EngineError> {
        self.step(false)
    }

    fn key(&self) -> &[u8] {
        match self.at {
            Some(Position::Put(index)) => self.puts[index].0,
            _ => self.base.key(),
        }
    }

    fn value(&self) -> &[u8] {
        match self.at {
            Some(Position::Put(index)) => self.puts[index].1,
            _ => self.base.value(),
        }
    }
}

#[cfg(test)]
mod tests {
    use cribwork_engine::{Engine, MemoryEngine};
    use cribwork_types::{SplitMix64, WriteBatch};

    use super::*;

    fn batch(random: &mut SplitMix64, value: &'static str) -> WriteBatch {
        let mut batch = WriteBatch::new();
        for key in 0..8_u8 {
            match random.next_u64() % 4 {
                0 | 1 => batch.put(Cf::Lock, vec![key], value),
                2 => batch.delete(Cf::Lock, vec![key]),
                _ => {}
            }
        }
        batch
    }

    fn row_after(cursor: &mut dyn Cursor, motion: u64, key: u8) -> Option<(Vec<u8>, Vec<u8>)> {
        let found = match motion {
            0 => cursor.seek_to_first(),
            1 => cursor.seek_to_last(),
            2 => cursor.seek(&[key]),
            3 => cursor.seek_for_prev(&[key]),
            4..=7 => cursor.next(),
            _ => cursor.prev(),
        };
        found.unwrap().then(|| (cursor.key().to_vec(), cursor.value().to_vec()))
    }

    #[test]
    fn an_overlay_reads_like_the_engine_after_the_write() {
        for seed in 0..200 {
            let (mut random, engine) = (SplitMix64::new(seed), MemoryEngine::new());
            engine.write(&batch(&mut random, "old")).unwrap();
            let rows = batch(&mut random, "new");
            let overlay = Overlay::new(engine.snapshot(), rows.mutations.iter());
            engine.write(&rows).unwrap();
            let (written, range) = (engine.snapshot(), KeyRange::new(vec![1], vec![7]));
            let mut cursors = [overlay.cursor(Cf::Lock, &range), written.cursor(Cf::Lock, &range)];
            for step in 0..40 {
                let motion = random.next_u64() % if step == 0 { 4 } else { 12 };
                let key = (random.next_u64() % 8) as u8;
                let [shown, real] = cursors.each_mut().map(|it| row_after(&mut **it, motion, key));
                assert_eq!(shown, real, "seed {seed}, step {step}");
                let [shown, real] = [overlay.get(Cf::Lock, &[key]), written.get(Cf::Lock, &[key])];
                assert_eq!(shown.unwrap(), real.unwrap());
            }
        }
    }
}
