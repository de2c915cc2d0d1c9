//! Filling an empty namespace with pairs that keep their revisions.
//!
//! Their log rows get revision 0, where no watch looks. The revisions before the import's last step are compacted.

use bytes::Bytes;
use cribwork_proto::cribwork::namespaces::import_request::Step;
use cribwork_proto::cribwork::namespaces::{ImportRequest, Load, Pair};
use prost::Message;

use crate::draft::{Draft, Stop, encoded};
use crate::keys::{self, Kind};
use crate::limits::{
    IMPORTED_REVISION_MAX, LABEL_BYTES_MAX, LOAD_BYTES_MAX, LOAD_ROWS_MAX, TTL_MAX, page_bytes,
};
use crate::validate::check_key;
use crate::{Change, Failure, FailureKind, Version};

fn invalid(why: impl Into<String>) -> Stop {
    Failure::new(FailureKind::Invalid, why).into()
}

fn not_now(why: impl Into<String>) -> Stop {
    Failure::new(FailureKind::Precondition, why).into()
}

impl Draft {
    pub(crate) fn import(&mut self, request: &ImportRequest) -> Result<(), Stop> {
        let (id, name, state) = (&request.id, &self.name, &mut self.state);
        match &request.step {
            None => Err(invalid("the import has no step")),
            Some(Step::Cancel(_)) => self.cancel_import(),
            Some(_) if id.is_empty() || id.len() > LABEL_BYTES_MAX => {
                Err(invalid(format!("the id of an import has 1 to {LABEL_BYTES_MAX} bytes")))
            }
            Some(Step::Begin(_) | Step::Finish(_)) if state.imported == *id => Ok(()),
            Some(Step::Begin(_)) if state.importing.is_empty() => {
                if state.revision > 1 || state.leases > 0 {
                    return Err(not_now(format!("namespace {name} is not new: choose another")));
                }
                state.importing.clone_from(id);
                Ok(())
            }
            Some(_) if state.importing.is_empty() => {
                Err(not_now(format!("namespace {name} has no import in progress")))
            }
            Some(_) if state.importing != *id => {
                Err(not_now(format!("namespace {name} has another import in progress: cancel it")))
            }
            Some(Step::Begin(_)) => Ok(()),
            Some(Step::Load(load)) => self.load(load),
            Some(Step::Finish(revision)) => {
                let lowest = state.imported_revision.max(1) + 1;
                if !(lowest..=IMPORTED_REVISION_MAX).contains(revision) {
                    let why = format!("the revision must be {lowest} to {IMPORTED_REVISION_MAX}");
                    return Err(invalid(why));
                }
                (state.revision, state.compacted, state.floor) = (*revision, *revision, *revision);
                state.time_ms = self.conditions.now_ms;
                state.imported = std::mem::take(&mut state.importing);
                Ok(())
            }
        }
    }

    fn load(&mut self, load: &Load) -> Result<(), Stop> {
        if load.pairs.len() + load.leases.len() > LOAD_ROWS_MAX
            || load.encoded_len() > LOAD_BYTES_MAX
        {
            let why = format!("a step has at most {LOAD_ROWS_MAX} rows and {LOAD_BYTES_MAX} bytes");
            return Err(invalid(why));
        }
        let of_pairs = load.pairs.iter().map(|it| (it.lease, it.lease_ttl));
        for (id, ttl) in load.leases.iter().map(|it| (it.id, it.ttl)).chain(of_pairs) {
            if id != 0 && self.lease(id)?.is_none() {
                self.grant(id, ttl.min(TTL_MAX))?;
            }
        }
        load.pairs.iter().try_for_each(|pair| self.load_pair(pair))
    }

    fn load_pair(&mut self, pair: &Pair) -> Result<(), Stop> {
        let Pair { key, value, create_revision, mod_revision, version, lease, lease_ttl } =
            pair.clone();
        check_key(&key)?;
        self.count_row()?;
        if version < 1 || create_revision < 1 || mod_revision < create_revision {
            return Err(invalid("a pair has an impossible version or revision"));
        }
        if self.current(&key)?.is_some() {
            return Ok(());
        }
        let value_bytes = value.len() as u32;
        let mut version = Version {
            create_revision,
            mod_revision,
            version,
            lease,
            lease_ttl,
            value_bytes,
            ..Version::default()
        };
        let position = self.place(0, &key, &mut version);
        self.state.keys += 1;
        self.state.imported_revision = self.state.imported_revision.max(mod_revision);
        self.write(keys::current(&self.name, &key), encoded(&version));
        if lease != 0 {
            self.write(keys::attached(&self.name, lease, &key), Some(Bytes::new()));
        }
        let change = Change { key, value, version: Some(version), previous: None, time_ms: 0 };
        self.write(keys::log(&self.name, position), encoded(&change));
        Ok(())
    }

    /// Removes a page of what was loaded. The pairs become versions that have ended, which the next purge deletes.
    fn cancel_import(&mut self) -> Result<(), Stop> {
        if self.state.importing.is_empty() {
            return Ok(());
        }
        let (name, mut rows, mut bytes) = (self.name.clone(), Vec::new(), 0);
        for kind in [Kind::Current, Kind::Attached, Kind::Lease] {
            self.each_row(keys::table(&name, kind), |row, value| {
                bytes += 2 * (row.len() + value.len());
                rows.push((kind, Bytes::copy_from_slice(row), Bytes::copy_from_slice(value)));
                Ok(bytes < page_bytes())
            })?;
        }
        let state = &mut self.state;
        if rows.is_empty() {
            (state.importing, state.imported_revision) = (String::new(), 0);
            (state.keys, state.leases, state.floor, state.purged) = (0, 0, 1, 0);
        } else {
            // No other step may continue an import that has lost rows.
            "cancelled".clone_into(&mut state.importing);
        }
        for (kind, row, value) in rows {
            if matches!(kind, Kind::Current) {
                // With the lowest revision, the row hides no later version of its key.
                let version = Version { mod_revision: 1, ..Version::decode(value)? };
                self.write(
                    keys::superseded(&name, keys::rest(&name, &row), &version),
                    encoded(&version),
                );
            }
            self.write(row, None);
        }
        Ok(())
    }
}
