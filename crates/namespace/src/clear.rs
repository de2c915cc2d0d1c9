//! Emptying a namespace, for an import that replaces its content or that is cancelled.
//!
//! The namespace is closed meanwhile. Its pairs become versions that have ended, which the purge deletes with the rest
//! of the history. Its revision only rises.

use bytes::Bytes;
use cribwork_proto::cribwork::namespaces::Clear;
use cribwork_proto::etcd::cribwork::rows::Clearing;
use cribwork_types::{KeyRange, mutant};
use prost::Message;

use crate::draft::{Draft, Stop, encoded};
use crate::keys::{self, Kind};
use crate::limits::page_bytes;
use crate::{Failure, FailureKind, Version};

/// The id of an import whose cancellation has begun.
const CANCELLED: &str = "cancelled";

impl Draft {
    /// Starts the import `id` in place of whatever the namespace holds.
    pub(crate) fn clear(&mut self, id: &str, clear: &Clear) -> Result<(), Stop> {
        let (name, state) = (&self.name, &self.state);
        if state.importing == id {
            return Ok(());
        }
        let refuse =
            |why| Failure::new(FailureKind::Precondition, format!("namespace {name} {why}"));
        if state.opened != clear.opened && !mutant!("etcd-late-clear") {
            return Err(refuse("has been replaced meanwhile: run the command again").into());
        }
        if clear.only_if_empty && (state.keys + state.leases > 0 || !state.importing.is_empty()) {
            return Err(refuse("is no longer empty: stop its clients, or use --replace").into());
        }
        if clear.check_only {
            return Ok(());
        }
        for (row, _) in self.holds_in_place()? {
            self.write(row, None);
        }
        self.skip_to(self.state.revision + 1);
        let state = &mut self.state;
        (state.importing, state.imported) = (id.to_owned(), String::new());
        (state.imported_revision, state.held_bytes, state.exempt_bytes) = (0, 0, 0);
        state.alarms.clear();
        state.clearing = Some(Clearing { next: keys::table(&self.name, Kind::Lease).start });
        Ok(())
    }

    /// Takes the next step after [`Draft::clear`]. The last one waits for the purge: an old version that was left could
    /// hide an imported one with a lower revision, and would count towards the quota.
    pub(crate) fn continue_clearing(&mut self) -> Result<(), Stop> {
        let Some(Clearing { next }) = self.state.clearing.clone() else { return Ok(()) };
        if next.is_empty() {
            if self.state.purged >= self.state.floor || mutant!("etcd-clear-skips-purge") {
                self.state.clearing = None;
            }
            return Ok(());
        }
        let next = self.remove_page(next)?;
        if next.is_empty() {
            // A purge up to this floor starts after the last page, and so finds all rows.
            self.skip_to(self.state.revision + 1);
        }
        self.state.clearing = Some(Clearing { next });
        Ok(())
    }

    /// Removes a page of what the import in progress has loaded, and opens the empty namespace once nothing is left.
    pub(crate) fn cancel_import(&mut self) -> Result<(), Stop> {
        if self.state.importing.is_empty() {
            return Ok(());
        }
        // No other step may continue an import that has lost rows.
        CANCELLED.clone_into(&mut self.state.importing);
        let next = self.state.clearing.take().map(|it| it.next).unwrap_or_default();
        let next = self.remove_page(next)?;
        let state = &mut self.state;
        if !next.is_empty() {
            state.clearing = Some(Clearing { next });
            return Ok(());
        }
        (state.importing, state.imported_revision) = (String::new(), 0);
        if state.revision == 1 {
            (state.floor, state.purged) = (1, 0);
        } else {
            state.opened = state.revision + 1;
            self.skip_to(self.state.opened);
        }
        Ok(())
    }

    /// Removes a page of leases and pairs, from the row `from` on. Returns the next row; empty after the last.
    fn remove_page(&mut self, from: Bytes) -> Result<Bytes, Stop> {
        let (name, mut rows) = (self.name.clone(), Vec::new());
        let (mut bytes, mut next) = (0, Bytes::new());
        for kind in [Kind::Lease, Kind::Attached, Kind::Current] {
            let span = keys::table(&name, kind).intersection(&KeyRange::new(from.clone(), ""));
            if span.is_empty() || !next.is_empty() {
                continue;
            }
            self.each_row(span, |row, value| {
                if bytes >= page_bytes() {
                    next = Bytes::copy_from_slice(row);
                    return Ok(false);
                }
                bytes += 2 * (row.len() + value.len());
                rows.push((kind, Bytes::copy_from_slice(row), Bytes::copy_from_slice(value)));
                Ok(true)
            })?;
        }
        for (kind, row, value) in rows {
            if matches!(kind, Kind::Current) {
                // With the lowest revision, the row hides no later version of its key.
                let version = Version { mod_revision: 1, ..Version::decode(value)? };
                let ended = keys::superseded(&name, keys::rest(&name, &row), &version);
                self.write(ended, encoded(&version));
                self.state.keys = self.state.keys.saturating_sub(1);
            } else if matches!(kind, Kind::Lease) {
                self.state.leases = self.state.leases.saturating_sub(1);
            }
            self.write(row, None);
        }
        if next.is_empty() {
            (self.state.keys, self.state.leases) = (0, 0);
        }
        Ok(next)
    }
}
