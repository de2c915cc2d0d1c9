//! Turning a [`Draft`] into Raft entries.
//!
//! Changes that are too large for one entry are *staged*: the first entry sets `is_staged`, and only the last one raises
//! the revision. Reads meanwhile treat the current revision like an old one. After a failure in between, the staged
//! changes are undone before anything else is written. Their positions are not used again.

use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{Cf, KeyRange, Mutation, WriteBatch};
use prost::Message;

use crate::deletion::unpack;
use crate::draft::{Draft, LeaseEvent, Stop, encoded};
use crate::keys::{self, Kind};
use crate::log::position_of;
use crate::{Change, Position, State};

/// Changes are divided into entries of this size. A larger row has its own.
const ENTRY_BYTES: usize = 3 << 20;
/// The rows in an entry under [`Quirk::SmallJournal`]: those of about two changes.
const SMALL_ENTRY_ROWS: usize = 7;
/// What a row adds to an entry besides its key and value.
const ROW_OVERHEAD_BYTES: usize = 10;

/// What the requests of a draft write.
#[derive(Debug)]
pub struct Commit {
    /// To be applied in order, each after the one before. They take effect with the last. Empty if nothing is written.
    pub entries: Vec<WriteBatch>,
    /// The revision before the requests.
    pub after: i64,
    /// The state after them.
    pub state: State,
    /// Their changes, in order.
    pub changes: Vec<Change>,
    /// What they did to leases, in order.
    pub lease_events: Vec<LeaseEvent>,
}

fn is_full(rows: usize, bytes: usize) -> bool {
    bytes + rows * ROW_OVERHEAD_BYTES >= ENTRY_BYTES
        || (rows >= SMALL_ENTRY_ROWS && at_work(Quirk::SmallJournal))
}

impl Draft {
    /// Ends the draft.
    pub fn commit(self) -> Commit {
        let Self {
            name, stored, state, change_writes, other_writes, changes, lease_events, ..
        } = self;
        let state_row = |state: &State| Mutation::Put {
            cf: Cf::Meta,
            key: keys::row(&name, Kind::State, b""),
            value: state.encode_to_vec().into(),
        };
        let (mut entries, mut entry, mut bytes) = (Vec::new(), WriteBatch::new(), 0);
        for mutation in change_writes {
            if !entry.is_empty() && is_full(entry.mutations.len(), bytes + mutation.size_bytes()) {
                entries.push(std::mem::take(&mut entry));
                bytes = 0;
            }
            bytes += mutation.size_bytes();
            entry.mutations.push(mutation);
        }
        // The other writes may not fit beside a very large value.
        if bytes > ENTRY_BYTES && !other_writes.is_empty() {
            entries.push(std::mem::take(&mut entry));
        }
        if let Some(first) = entries.first_mut() {
            let staged = State { is_staged: true, sequence: state.sequence, ..stored.clone() };
            first.mutations.push(state_row(&staged));
        }
        entry.mutations.extend(other_writes);
        entry.mutations.extend((state != stored).then(|| state_row(&state)));
        entries.extend((!entry.is_empty()).then_some(entry));
        Commit { entries, after: stored.revision, state, changes, lease_events }
    }

    /// Undoes the newest staged changes, as many as fit into one entry, or clears `is_staged` if none is left.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn unstage(&mut self) -> Result<(), Stop> {
        let name = self.name.clone();
        let end = keys::log(&name, Position { revision: self.state.revision + 1, sequence: 0 });
        let (mut staged, mut bytes) = (Vec::new(), 0);
        self.each_row(KeyRange { end, ..keys::log_span(&name) }, |row, value| {
            let change = Change::decode(value)?;
            for change in unpack(&change)?.unwrap_or_else(|| vec![change]) {
                bytes += 8 * (row.len() + change.key.len() + ROW_OVERHEAD_BYTES);
                staged.push(change);
            }
            Ok(!is_full(staged.len(), bytes))
        })?;
        self.state.is_staged = !staged.is_empty();
        for change in staged {
            let (key, version) = (&change.key, change.version.unwrap_or_default());
            self.write(keys::current(&name, key), change.previous.and_then(|it| encoded(&it)));
            for written in change.previous.iter().chain([&version]) {
                self.write(keys::superseded(&name, key, written), None);
            }
            self.reattach(key, version.lease, change.previous.map_or(0, |it| it.lease));
            self.write(keys::log(&name, position_of(&change)), None);
        }
        // All rows go into one entry, in the order of their undoing.
        self.other_writes.append(&mut self.change_writes);
        Ok(())
    }
}
