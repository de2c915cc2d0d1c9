//! Remembers how many keys follow a page. Every page reports that count, so paging would otherwise take quadratic time.

use std::collections::VecDeque;

use cribwork_namespace::{Inputs, interval};
use cribwork_proto::etcd::etcdserverpb::{RangeRequest, RangeResponse};
use cribwork_types::KeyRange;
use cribwork_types::namespace::Name;
use parking_lot::Mutex;

/// Maximum number of counts. Each serves one listing in progress.
const COUNTS_MAX: usize = 256;

/// Namespaces, revisions, intervals and their counts, which never change. The oldest come first.
#[derive(Default)]
pub(super) struct Counts(Mutex<VecDeque<(Name, i64, KeyRange, i64)>>);

impl Counts {
    pub(super) fn take(&self, name: &Name, request: &RangeRequest) -> Option<i64> {
        if request.revision <= 0 || request.range_end.is_empty() {
            return None;
        }
        let (keys, mut counts) = (interval(&request.key, &request.range_end), self.0.lock());
        let at =
            counts.iter().position(|it| (&it.0, it.1, &it.2) == (name, request.revision, &keys));
        counts.remove(at?).map(|(.., count)| count)
    }

    pub(super) fn note(&self, name: &Name, request: &RangeRequest, page: &RangeResponse) {
        let Some((revision, keys, count)) = Inputs::next_count(request, page) else { return };
        let mut counts = self.0.lock();
        if counts.len() >= COUNTS_MAX {
            counts.pop_front();
        }
        // A copy, so that the request's buffer is not kept.
        let keys = KeyRange { end: keys.end.to_vec().into(), ..keys };
        counts.push_back((name.clone(), revision, keys, count));
    }
}
