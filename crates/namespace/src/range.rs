//! Reading keys at a revision.

use std::cmp::Ordering;

use bytes::Bytes;
use cribwork_proto::etcd::etcdserverpb::range_request::{SortOrder, SortTarget};
use cribwork_proto::etcd::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use cribwork_proto::etcd::mvccpb::KeyValue;
use cribwork_types::{KeyRange, mutant};
use prost::Message;

use crate::draft::{Draft, Inputs, Stop};
use crate::interval::{interval, successor};
use crate::limits::PAIR_OVERHEAD_BYTES;
use crate::rows::Scan;
use crate::{Change, Failure, FailureKind, Version, keys};

/// A key and one of its versions.
pub(crate) type Found = (Bytes, Version);

/// The pair that a version stands for. That of a deletion has only a key and a revision.
pub fn pair(key: Bytes, version: &Version, value: Bytes) -> KeyValue {
    let Version { create_revision, mod_revision, version, lease, .. } = *version;
    KeyValue { key, create_revision, mod_revision, version, value, lease }
}

impl Draft {
    pub(crate) fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.revision(), ..ResponseHeader::default() })
    }

    /// True if the current rows show exactly `revision`.
    fn is_current(&self, revision: i64) -> bool {
        revision == self.revision() && (!self.state.is_staged || mutant!("etcd-staged-visible"))
    }

    pub(crate) fn current(&self, key: &[u8]) -> Result<Option<Version>, Failure> {
        self.get(&keys::current(&self.name, key))
    }

    /// Passes the keys that a request names, as of `revision` and in order, to `visit` until it returns false.
    pub(crate) fn each_named(
        &self,
        (key, range_end): (&Bytes, &Bytes),
        revision: i64,
        mut visit: impl FnMut(&[u8], Version) -> Result<bool, Stop>,
    ) -> Result<(), Stop> {
        if range_end.is_empty() {
            let is_current = self.is_current(revision);
            match self.current(key)? {
                Some(it) if is_current || it.mod_revision <= revision => {
                    return visit(key, it).map(drop);
                }
                None if is_current => return Ok(()),
                _ => {}
            }
        }
        self.each_version(&interval(key, range_end), revision, visit)
    }

    /// As [`Draft::each_named`], for an interval.
    pub(crate) fn each_version(
        &self,
        wanted: &KeyRange,
        revision: i64,
        mut visit: impl FnMut(&[u8], Version) -> Result<bool, Stop>,
    ) -> Result<(), Stop> {
        let name = &self.name;
        if wanted.is_empty() {
            return Ok(());
        }
        if self.is_current(revision) {
            return self.each_row(keys::current_span(name, wanted), |row, value| {
                visit(keys::rest(name, row), Version::decode(value)?)
            });
        }
        let mut current = self.scan(keys::current_span(name, wanted))?;
        let mut superseded = self.scan(keys::superseded_span(name, wanted))?;
        loop {
            self.count_row()?;
            let now = current.row().map(|(row, _)| keys::rest(name, row).to_vec());
            let old =
                superseded.row().map(|(row, _)| keys::superseded_key(name, row)).transpose()?;
            let Some(key) = now.iter().chain(&old).min() else { return Ok(()) };
            let mut found = None;
            if let Some((_, value)) = current.row().filter(|_| now.as_ref() == Some(key)) {
                found = Some(Version::decode(value)?).filter(|it| it.mod_revision <= revision);
                current.advance()?;
            }
            if old.as_ref() == Some(key) {
                if found.is_none() {
                    found = self.superseded_at(&mut superseded, key, revision)?;
                }
                // No version has revision 0, so this passes all versions of the key.
                superseded.seek(&keys::superseded_from(name, key, 0))?;
            }
            if let Some(version) = found
                && !visit(key, version)?
            {
                return Ok(());
            }
        }
    }

    /// The superseded version that `key` had at `revision`, if it existed then.
    fn superseded_at(
        &self,
        scan: &mut Scan<'_>,
        key: &[u8],
        revision: i64,
    ) -> Result<Option<Version>, Failure> {
        let from = keys::superseded_from(&self.name, key, revision);
        scan.seek(&from)?;
        let of_key = &from[..from.len() - size_of::<i64>()];
        let Some((_, value)) = scan.row().filter(|(row, _)| row.starts_with(of_key)) else {
            return Ok(None);
        };
        Ok(Some(Version::decode(value)?).filter(|it| it.ended > revision))
    }

    /// The values of `found`, or the positions of those that must be fetched.
    pub(crate) fn values(&self, found: &[Found], inputs: &Inputs) -> Result<Vec<Bytes>, Stop> {
        self.check_reply_size(found.iter().map(|(_, it)| it.value_bytes as usize).sum())?;
        let (mut values, mut needed) = (Vec::with_capacity(found.len()), Vec::new());
        let mut needed_bytes = 0;
        for (_, version) in found {
            self.count_row()?;
            self.rows.cost.set(self.read_cost() + version.value_bytes.div_ceil(1024) as usize);
            let position = version.position.unwrap_or_default();
            if version.value_bytes == 0 {
                values.push(Bytes::new());
            } else if let Some(value) = inputs.fetched.get(&position.sequence) {
                values.push(value.clone());
            } else if let Some(change) = self.get::<Change>(&keys::log(&self.name, position))? {
                values.push(change.value);
            } else {
                needed.push(position);
                needed_bytes += version.value_bytes as usize;
            }
        }
        if needed.is_empty() {
            return Ok(values);
        }
        // A request keeps what it has fetched until it ends.
        self.check_reply_size(
            needed_bytes + inputs.fetched.values().map(Bytes::len).sum::<usize>(),
        )?;
        Err(Stop::Needs(needed))
    }

    /// Checks that clients may read at `revision`, which is explicit.
    pub(crate) fn check_revision(&self, revision: i64) -> Result<(), Failure> {
        match revision {
            _ if revision > self.state.revision => Err(FailureKind::FutureRevision.into()),
            _ if revision < self.state.compacted => Err(FailureKind::Compacted.into()),
            _ => Ok(()),
        }
    }

    /// `count` is the number of keys in the interval, if the caller knows it.
    pub(crate) fn range(
        &mut self,
        request: &RangeRequest,
        count: Option<i64>,
        inputs: &Inputs,
    ) -> Result<RangeResponse, Stop> {
        let revision = match request.revision {
            ..=0 => self.revision(),
            revision => self.check_revision(revision).map(|()| revision)?,
        };
        let limit = usize::try_from(request.limit).ok().filter(|it| *it > 0).unwrap_or(usize::MAX);
        let wanted = match request.count_only {
            true => 0,
            false if reads_all(request) => usize::MAX,
            false => limit.saturating_add(1),
        };
        // Keys that are only counted need no decoding.
        let counts_rest =
            count.is_none() && !request.range_end.is_empty() && self.is_current(revision);
        let mut uncounted = None;
        // If the first keys are those of the reply, their values count at once, so that a refusal is cheap.
        let counts_values = !request.keys_only && is_plain(request);
        let (mut found, mut seen, mut bytes, mut missing) = (Vec::new(), 0, 0, 0);
        self.each_named((&request.key, &request.range_end), revision, |key, version| {
            seen += 1;
            if found.len() < wanted && passes_filters(request, &version) {
                bytes += PAIR_OVERHEAD_BYTES + key.len();
                if found.len() < limit {
                    missing += if counts_values { version.value_bytes as usize } else { 0 };
                    self.check_pairs_size(bytes, missing)?;
                } else {
                    self.check_reply_size(bytes)?;
                }
                found.push((Bytes::copy_from_slice(key), version));
            }
            if counts_rest && found.len() == wanted {
                uncounted = Some(successor(key));
            }
            Ok(found.len() < wanted || (count.is_none() && !counts_rest))
        })?;
        if let Some(start) = uncounted {
            seen = self.count_current(&interval(&request.key, &request.range_end), start, seen)?;
        }
        let mut found = self.sorted(found, request, inputs)?;
        let more = found.len() > limit;
        found.truncate(limit);
        let kvs = self.reply_pairs(found, !request.keys_only)?;
        Ok(RangeResponse { header: self.header(), kvs, more, count: count.unwrap_or(seen) })
    }

    /// The number of current keys in `wanted`, of which `count` lie below `start`.
    fn count_current(&self, wanted: &KeyRange, start: Bytes, mut count: i64) -> Result<i64, Stop> {
        if wanted.start[..] == [0] && wanted.end.is_empty() {
            return Ok(self.state.keys as i64);
        }
        let rest = KeyRange { start, end: wanted.end.clone() };
        if !rest.is_empty() {
            self.each_row(keys::current_span(&self.name, &rest), |_, _| {
                count += 1;
                Ok(true)
            })?;
        }
        Ok(count)
    }

    /// Adds `found` to the reply, and returns its pairs.
    pub(crate) fn reply_pairs(
        &mut self,
        found: impl IntoIterator<Item = Found>,
        with_values: bool,
    ) -> Result<Vec<KeyValue>, Stop> {
        let found = found.into_iter();
        let mut pairs = Vec::with_capacity(found.size_hint().0);
        for (key, version) in found {
            self.add_to_reply(&key, &version, with_values)?;
            pairs.push(pair(key, &version, Bytes::new()));
        }
        Ok(pairs)
    }

    /// Sorts keys that are in key order. Ties stay in that order.
    fn sorted(
        &self,
        mut found: Vec<Found>,
        request: &RangeRequest,
        inputs: &Inputs,
    ) -> Result<Vec<Found>, Stop> {
        let is_descending = request.sort_order() == SortOrder::Descend;
        let directed = |order: Ordering| if is_descending { order.reverse() } else { order };
        let field: fn(&Version) -> i64 = match request.sort_target() {
            SortTarget::Key => {
                if is_descending {
                    found.reverse();
                }
                return Ok(found);
            }
            SortTarget::Value => {
                let mut both: Vec<_> =
                    self.values(&found, inputs)?.into_iter().zip(found).collect();
                both.sort_by(|one, other| directed(one.0.cmp(&other.0)));
                return Ok(both.into_iter().map(|(_, found)| found).collect());
            }
            SortTarget::Version => |it| it.version,
            SortTarget::Create => |it| it.create_revision,
            SortTarget::Mod => |it| it.mod_revision,
        };
        found.sort_by(|one, other| directed(field(&one.1).cmp(&field(&other.1))));
        Ok(found)
    }
}

/// True if the limit applies only after all keys are filtered and sorted. Without a sort order it applies first, as in
/// etcd, even if the request names a sort target.
fn reads_all(request: &RangeRequest) -> bool {
    let is_key_order = match request.sort_order() {
        SortOrder::None => true,
        SortOrder::Ascend => request.sort_target() == SortTarget::Key,
        SortOrder::Descend => false,
    };
    !is_key_order || bounds(request).as_flattened() != [0; 4]
}

/// True if the reply has the first keys in key order, without filters.
fn is_plain(request: &RangeRequest) -> bool {
    !reads_all(request) && request.sort_target() == SortTarget::Key
}

/// The lowest and highest modification revision, and likewise the creation revision. 0 is no bound.
fn bounds(request: &RangeRequest) -> [[i64; 2]; 2] {
    [
        [request.min_mod_revision, request.max_mod_revision],
        [request.min_create_revision, request.max_create_revision],
    ]
}

fn passes_filters(request: &RangeRequest, version: &Version) -> bool {
    let mut checks =
        bounds(request).into_iter().zip([version.mod_revision, version.create_revision]);
    checks.all(|([min, max], revision)| revision >= min && (max == 0 || revision <= max))
}

/// The keys that remain after a page, and how many they are. Only for a page in key order, without filters.
pub(crate) fn remainder(request: &RangeRequest, page: &RangeResponse) -> Option<(KeyRange, i64)> {
    let last = page.kvs.last().filter(|_| page.more && is_plain(request))?;
    let end = interval(&request.key, &request.range_end).end;
    Some((KeyRange { start: successor(&last.key), end }, page.count - page.kvs.len() as i64))
}

impl Inputs {
    /// What the next page of `request` needs to know to skip counting: its revision, its keys and their number.
    pub fn next_count(
        request: &RangeRequest,
        page: &RangeResponse,
    ) -> Option<(i64, KeyRange, i64)> {
        let (keys, count) = remainder(request, page)?;
        let revision = if request.revision > 0 { request.revision } else { page.header?.revision };
        Some((revision, keys, count))
    }
}
