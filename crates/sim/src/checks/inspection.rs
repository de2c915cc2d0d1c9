//! Inspects replicas as the console does. The results must be consistent, and the replicas must not notice.
//!
//! The check runs between steps and bypasses the disk's faults, so it does not change a run. A replica wakes in a
//! background task, so the check counts the tasks that an inspection spawns.

use std::collections::BTreeMap;

use cribwork_multiraft::Inspection;
use cribwork_types::RangeId;

use crate::cluster::host::Host;

/// The inspections of all replicas at one instant.
#[derive(Default)]
pub(super) struct Inspections {
    /// The term of each entry that a replica shows as committed.
    committed: BTreeMap<(RangeId, u64), u64>,
    pub(super) flaws: Vec<String>,
}

impl Inspections {
    pub(super) fn add(&mut self, host: &Host) {
        let Some(multi) = host.multi() else { return };
        let engine = host.disk.engine();
        for replica in multi.replicas().iter() {
            let (range, before) = (replica.range_id(), (replica.state(), replica.last_use_ms()));
            let (inspected, spawned) = host.clock.count_spawns(|| multi.inspect(replica, &*engine));
            let flaw = match inspected {
                Err(error) => Some(error.to_string()),
                Ok(_) if spawned > 0 => {
                    Some("the inspection spawned a task, as waking a replica does".to_owned())
                }
                Ok(_) if before != (replica.state(), replica.last_use_ms()) => {
                    Some("the inspection counted as activity".to_owned())
                }
                Ok(seen) => self.flaw(range, &seen),
            };
            self.flaws.extend(flaw.map(|flaw| format!("range {range} on {}: {flaw}", host.name)));
        }
    }

    fn flaw(&mut self, range: RangeId, seen: &Inspection) -> Option<String> {
        let indexes = [seen.applied_index, seen.committed_index, seen.log.last_index];
        if !indexes.is_sorted() {
            return Some(format!("the applied, committed and last index are {indexes:?}"));
        }
        for (entry, behind) in seen.log.entries.iter().rev().zip(0_u64..) {
            let (index, term) = (entry.index, entry.term);
            if index + behind != seen.log.last_index {
                return Some(format!("the tail has a gap after entry {index}"));
            }
            if index <= seen.committed_index {
                let other = *self.committed.entry((range, index)).or_insert(term);
                if other != term {
                    return Some(format!("committed entry {index} has terms {term} and {other}"));
                }
            }
        }
        None
    }
}
