//! Remembers the numbers of keys in intervals, because every `Range` reports one, whatever its limit.
//!
//! The count of the keys after a page serves the next page, so that paging takes linear time. The count of a large
//! interval also serves later revisions, with the changes since then.

use std::collections::VecDeque;

use cribwork_namespace::limits::many_keys;
use cribwork_namespace::{Inputs, interval};
use cribwork_proto::etcd::etcdserverpb::{RangeRequest, RangeResponse};
use cribwork_types::KeyRange;
use cribwork_types::namespace::Name;
use parking_lot::Mutex;

use crate::hub::Hub;

/// Maximum number of counts. Each serves one listing in progress, or one interval.
const COUNTS_MAX: usize = 512;
/// Maximum size of the bounds of a count.
const BOUNDS_BYTES_MAX: usize = 16 << 10;

/// The number of keys in an interval at one revision, which never changes.
pub(super) struct Count {
    name: Name,
    keys: KeyRange,
    revision: i64,
    count: i64,
}

impl Count {
    /// The count at `revision`, if the hub has all changes in between.
    pub(super) fn at(&self, revision: i64, hub: &Hub) -> Option<i64> {
        hub.growth(&self.keys, self.revision, revision).map(|growth| self.count + growth)
    }
}

/// The oldest come first.
#[derive(Default)]
pub(super) struct Counts(Mutex<VecDeque<Count>>);

/// True if the request may count keys that it does not return.
fn needs_count(request: &RangeRequest) -> bool {
    !request.range_end.is_empty() && (request.count_only || request.limit > 0)
}

impl Counts {
    /// Takes a count of the request's interval: that of its revision, or the newest if it names none.
    pub(super) fn take(&self, name: &Name, request: &RangeRequest) -> Option<Count> {
        if !needs_count(request) {
            return None;
        }
        let (keys, mut counts) = (interval(&request.key, &request.range_end), self.0.lock());
        let at = counts.iter().rposition(|it| {
            (request.revision <= 0 || it.revision == request.revision)
                && it.keys == keys
                && it.name == *name
        });
        counts.remove(at?)
    }

    /// Returns a count after a failure, so that the request finds it again when it is repeated.
    pub(super) fn put_back(&self, Count { name, keys, revision, count }: Count) {
        self.add(&name, &keys, revision, count);
    }

    pub(super) fn note(&self, name: &Name, request: &RangeRequest, page: &RangeResponse) {
        if let Some((revision, keys, count)) = Inputs::next_count(request, page) {
            self.add(name, &keys, revision, count);
        }
        if let Some(header) = page.header.filter(|_| needs_count(request) && request.revision <= 0)
            && page.count >= many_keys() as i64
        {
            self.add(
                name,
                &interval(&request.key, &request.range_end),
                header.revision,
                page.count,
            );
        }
    }

    fn add(&self, name: &Name, keys: &KeyRange, revision: i64, count: i64) {
        if keys.start.len() + keys.end.len() > BOUNDS_BYTES_MAX {
            return;
        }
        // Copies, so that the request's buffer is not kept.
        let keys = KeyRange::new(keys.start.to_vec(), keys.end.to_vec());
        let mut counts = self.0.lock();
        if counts.len() >= COUNTS_MAX {
            counts.pop_front();
        }
        counts.push_back(Count { name: name.clone(), keys, revision, count });
    }
}
