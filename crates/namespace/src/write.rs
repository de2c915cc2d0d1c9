//! Puts and deletions.

use bytes::Bytes;
use cribwork_proto::etcd::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
};

use crate::draft::{Draft, Inputs, Stop, encoded};
use crate::limits::{DELETION_BYTES_MAX, REWRITTEN_BYTES_MAX};
use crate::{Change, Failure, FailureKind, Position, Version, keys};

/// What a version's row takes besides the key.
const VERSION_OVERHEAD_BYTES: u64 = 64;

/// What a version adds to `State::index_bytes` and to `State::data_bytes`.
pub(crate) fn sizes(key_bytes: usize, version: &Version) -> (u64, u64) {
    let key_bytes = key_bytes as u64;
    (key_bytes + VERSION_OVERHEAD_BYTES, key_bytes + u64::from(version.value_bytes))
}

impl Draft {
    /// The checks of a put that depend on the data.
    pub(crate) fn check_put(&self, put: &PutRequest, inputs: &Inputs) -> Result<(), Stop> {
        if put.lease != 0 {
            self.lease(put.lease)?.ok_or(FailureKind::LeaseNotFound)?;
            self.check_lease_keys(put.lease, inputs)?;
        }
        if put.ignore_value || put.ignore_lease {
            self.current(&put.key)?.ok_or(FailureKind::KeyNotFound)?;
        }
        Ok(())
    }

    pub(crate) fn put(&mut self, put: &PutRequest, inputs: &Inputs) -> Result<PutResponse, Stop> {
        let previous = self.current(&put.key)?;
        let found = previous.map(|version| (put.key.clone(), version));
        if put.ignore_value {
            self.rewritten_bytes += previous.map_or(0, |it| it.value_bytes as usize);
            if self.rewritten_bytes > REWRITTEN_BYTES_MAX {
                let why = format!(
                    "ignore_value keeps at most {REWRITTEN_BYTES_MAX} bytes in one request"
                );
                return Err(Failure::new(FailureKind::OverLimit, why).into());
            }
        }
        let value = match put.ignore_value {
            true => self.values(found.as_slice(), inputs)?.pop().ok_or(FailureKind::KeyNotFound)?,
            false => put.value.clone(),
        };
        let lease = previous.filter(|_| put.ignore_lease).map_or(put.lease, |it| it.lease);
        let version = Version {
            create_revision: previous.map_or(self.state.revision + 1, |it| it.create_revision),
            version: previous.map_or(0, |it| it.version) + 1,
            lease,
            lease_ttl: if lease == 0 { 0 } else { self.lease(lease)?.map_or(0, |it| it.ttl) },
            value_bytes: value.len() as u32,
            ..Version::default()
        };
        let prev_kv = self.reply_pairs(found.filter(|_| put.prev_kv), true)?.pop();
        self.change(put.key.clone(), value, version, previous);
        Ok(PutResponse { header: self.header(), prev_kv })
    }

    pub(crate) fn delete(
        &mut self,
        request: &DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Stop> {
        let (mut found, mut bytes) = (Vec::new(), self.written_bytes);
        self.each_named((&request.key, &request.range_end), self.revision(), |key, version| {
            bytes += self.deletion_bytes(key);
            if bytes > DELETION_BYTES_MAX {
                let why = format!("too many keys for one request: delete at most {}", found.len());
                return Err(Failure::new(FailureKind::OverLimit, why).into());
            }
            found.push((Bytes::copy_from_slice(key), version));
            Ok(true)
        })?;
        let deleted = found.len() as i64;
        let prev_kvs = self.reply_pairs(found.iter().filter(|_| request.prev_kv).cloned(), true)?;
        self.delete_all(found, true);
        Ok(DeleteRangeResponse { header: self.header(), deleted, prev_kvs })
    }

    /// Gives a new version of `key` the next position, and counts it.
    pub(crate) fn place(&mut self, revision: i64, key: &[u8], version: &mut Version) -> Position {
        let state = &mut self.state;
        state.sequence += 1;
        let position = Position { revision, sequence: state.sequence };
        (state.newest, version.position) = (Some(position), Some(position));
        let (index_bytes, data_bytes) = sizes(key.len(), version);
        state.index_bytes += index_bytes;
        state.data_bytes += data_bytes;
        position
    }

    /// Writes the rows of one change. Any prefix of them keeps earlier revisions readable, and can be undone from the
    /// log row, which comes first.
    pub(crate) fn change(
        &mut self,
        key: Bytes,
        value: Bytes,
        version: Version,
        previous: Option<Version>,
    ) {
        let version = self.log_change(&key, &value, version, previous);
        let current = if version.version > 0 { encoded(&version) } else { None };
        self.state.keys += u64::from(current.is_some());
        self.state.keys -= u64::from(previous.is_some());
        self.write_for_change(keys::current(&self.name, &key), current);
        self.reattach(&key, previous.map_or(0, |it| it.lease), version.lease);
    }

    /// Writes the log row and the superseded rows of a change. Returns `version` with its revision and position.
    pub(crate) fn log_change(
        &mut self,
        key: &[u8],
        value: &[u8],
        mut version: Version,
        previous: Option<Version>,
    ) -> Version {
        let (name, revision) = (self.name.clone(), self.state.revision + 1);
        let is_put = version.version > 0;
        if !self.has_changed {
            self.state.ended_bytes = 0;
        }
        self.has_changed = true;
        (version.mod_revision, version.ended) = (revision, if is_put { 0 } else { revision });
        let position = self.place(revision, key, &mut version);
        self.state.time_ms = self.state.time_ms.max(self.conditions.now_ms);
        let time_ms = self.state.time_ms;
        // Copies, because watchers' rings keep the change, and a slice would keep the whole buffer of its request.
        let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        let change = Change { key: key.clone(), value, version: Some(version), previous, time_ms };
        self.write_for_change(keys::log(&name, position), encoded(&change));
        self.changes.push(change);
        let ended = previous.map(|previous| Version { ended: revision, ..previous });
        for old in ended.into_iter().chain((!is_put).then_some(version)) {
            self.state.ended_bytes += sizes(key.len(), &old).0;
            self.write_for_change(keys::superseded(&name, &key, &old), encoded(&old));
        }
        version
    }

    /// Moves `key` from one lease to another; 0 is none.
    pub(crate) fn reattach(&mut self, key: &[u8], from: i64, to: i64) {
        for (lease, value) in [(from, None), (to, Some(Bytes::new()))] {
            if lease != 0 && from != to {
                self.write_for_change(keys::attached(&self.name, lease, key), value);
            }
        }
    }
}
