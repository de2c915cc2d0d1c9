//! Filling an empty namespace with pairs that keep their revisions.
//!
//! Their log rows get a revision where no watch looks: 0 in a new namespace, and otherwise the current one, so that they
//! are in the head's part of the log. The revisions before the import's last step are compacted.

use bytes::Bytes;
use cribwork_proto::cribwork::namespaces::import_request::Step;
use cribwork_proto::cribwork::namespaces::{ImportRequest, Load, Pair};
use cribwork_types::mutant;
use cribwork_types::namespace::DELETION_PREFIX;
use prost::Message;

use crate::draft::{Draft, Stop, encoded};
use crate::keys;
use crate::limits::{
    IMPORTED_REVISION_MAX, LABEL_BYTES_MAX, LOAD_BYTES_MAX, LOAD_ROWS_MAX, TTL_MAX,
};
use crate::validate::check_pair;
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
            Some(Step::Clear(clear)) => self.clear(id, clear),
            Some(Step::Begin(_) | Step::Finish(_)) if state.imported == *id => Ok(()),
            Some(Step::Begin(_)) if state.importing.is_empty() => {
                if state.revision > 1 || state.leases > 0 {
                    return Err(not_now(format!("namespace {name} is not new: use --replace")));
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
            Some(Step::Begin(_)) => self.continue_clearing(),
            Some(_) if state.clearing.is_some() => {
                Err(not_now(format!("namespace {name} has not been emptied yet")))
            }
            Some(Step::Load(load)) => self.load(load),
            Some(Step::Accounts(accounts)) => self.import_accounts(accounts.clone()),
            Some(Step::Finish(revision)) => {
                let lowest = state.imported_revision.max(1) + 1;
                if !(lowest..=IMPORTED_REVISION_MAX).contains(revision) {
                    let why = format!("the revision must be {lowest} to {IMPORTED_REVISION_MAX}");
                    return Err(invalid(why));
                }
                let own = if mutant!("etcd-replace-goes-back") { 0 } else { state.revision };
                state.opened = (own + 1).max(*revision);
                state.imported = std::mem::take(&mut state.importing);
                self.skip_to(self.state.opened);
                if id.starts_with(DELETION_PREFIX) {
                    self.delete_accounts()?;
                }
                Ok(())
            }
        }
    }

    fn load(&mut self, load: &Load) -> Result<(), Stop> {
        if load.pairs.len() + load.leases.len() > LOAD_ROWS_MAX
            || (load.encoded_len() > LOAD_BYTES_MAX && load.pairs.len() > 1)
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
        check_pair(&key, &value)?;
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
        let is_new = self.state.revision == 1 || mutant!("etcd-import-into-segment");
        let position = self.place(if is_new { 0 } else { self.state.revision }, &key, &mut version);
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
}
