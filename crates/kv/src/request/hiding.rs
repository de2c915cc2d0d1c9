//! Keeps the rows of keyspaces from a V1 request: its snapshot lacks them, and its batch leaves them alone.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_engine::{Cursor, EngineError, EngineSnapshot};
use cribwork_types::keyspace::KeyspaceId;
use cribwork_types::{Cf, KeyRange, Mutation, SpanSet, WriteBatch};

/// The rows that keyspaces reserve.
#[derive(Default)]
pub(crate) struct Reserved {
    pub(crate) plain: SpanSet,
    pub(crate) encoded: SpanSet,
}

impl Reserved {
    pub(crate) fn new(ids: impl Iterator<Item = KeyspaceId> + Clone) -> Self {
        let rows = |cf| ids.clone().flat_map(|id| id.rows(cf)).collect();
        Self { plain: rows(Cf::Raw), encoded: rows(Cf::Write) }
    }

    fn of(&self, cf: Cf) -> &SpanSet {
        if matches!(cf, Cf::Raw | Cf::RawLock | Cf::RawWrite) { &self.plain } else { &self.encoded }
    }

    /// `batch` without its changes of reserved rows. Requests that add data there are refused earlier, so these are
    /// deletions, and rollback records for locks that V1 can never take.
    pub(crate) fn spare(&self, batch: WriteBatch) -> WriteBatch {
        let mut kept = WriteBatch::new();
        for mutation in batch.mutations {
            match mutation {
                Mutation::DeleteRange { cf, range } => {
                    for part in SpanSet::from_iter([range]).without(self.of(cf)).spans() {
                        kept.delete_range(cf, part.clone());
                    }
                }
                Mutation::Put { cf, ref key, .. } | Mutation::Delete { cf, ref key }
                    if self.of(cf).contains(key) => {}
                mutation => kept.mutations.push(mutation),
            }
        }
        kept
    }
}

/// A snapshot without the reserved rows.
pub(crate) struct Hiding {
    pub(crate) base: Arc<dyn EngineSnapshot>,
    pub(crate) reserved: Arc<Reserved>,
}

impl EngineSnapshot for Hiding {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        if self.reserved.of(cf).contains(key) { Ok(None) } else { self.base.get(cf, key) }
    }

    fn cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        Box::new(Skipping {
            base: self.base.cursor(cf, range),
            holes: self.reserved.of(cf).spans(),
        })
    }
}

/// A cursor that seeks past the holes, which are sorted and have ends.
struct Skipping<'s> {
    base: Box<dyn Cursor + Send + 's>,
    holes: &'s [KeyRange],
}

impl<'s> Skipping<'s> {
    fn hole(&self) -> Option<&'s KeyRange> {
        let (key, holes) = (self.base.key(), self.holes);
        holes.get(holes.partition_point(|hole| hole.end <= key)).filter(|hole| hole.start <= key)
    }

    fn forwards(&mut self, mut found: bool) -> Result<bool, EngineError> {
        while found && let Some(hole) = self.hole() {
            found = self.base.seek(&hole.end)?;
        }
        Ok(found)
    }

    fn backwards(&mut self, mut found: bool) -> Result<bool, EngineError> {
        while found && let Some(hole) = self.hole() {
            found = match hole.start == self.base.key() {
                true => self.base.prev()?,
                false => self.base.seek_for_prev(&hole.start)?,
            };
        }
        Ok(found)
    }
}

impl Cursor for Skipping<'_> {
    fn seek_to_first(&mut self) -> Result<bool, EngineError> {
        self.base.seek_to_first().and_then(|found| self.forwards(found))
    }

    fn seek_to_last(&mut self) -> Result<bool, EngineError> {
        self.base.seek_to_last().and_then(|found| self.backwards(found))
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        self.base.seek(key).and_then(|found| self.forwards(found))
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        self.base.seek_for_prev(key).and_then(|found| self.backwards(found))
    }

    fn next(&mut self) -> Result<bool, EngineError> {
        self.base.next().and_then(|found| self.forwards(found))
    }

    fn prev(&mut self) -> Result<bool, EngineError> {
        self.base.prev().and_then(|found| self.backwards(found))
    }

    fn key(&self) -> &[u8] {
        self.base.key()
    }

    fn value(&self) -> &[u8] {
        self.base.value()
    }
}
