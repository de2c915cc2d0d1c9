//! When keys were last restored from another cluster's backup.
//!
//! A consumer of that cluster's feed may hold changes that the backup lacks. Its position is a timestamp, which this
//! cluster would accept as its own, so `cursors` refuses the positions from before such a restore.

use cribwork_router::SpanMarks;
use cribwork_types::{KeyRange, SpanSet, Timestamp};

use super::state::LeaderState;

/// Maximum number of marks.
const MARKS_MAX: usize = 2048;
/// Maximum bytes of all their bounds.
const MARK_BYTES_MAX: usize = 128 << 10;

/// The newest restore of each user key.
pub(super) type Restores = SpanMarks<MARKS_MAX, MARK_BYTES_MAX>;

impl LeaderState {
    /// The newest restore of any key that a feed of `spans` sees, if it is after `ts`.
    pub(super) fn restored_after(&self, ts: Timestamp, spans: &SpanSet) -> Option<Timestamp> {
        let is_seen = |restored: &KeyRange| {
            let mut shared = spans.spans().iter().filter(|it| it.overlaps(restored));
            shared.any(|it| self.keyspaces.confines(it) || !self.keyspaces.confines(restored))
        };
        let later =
            self.restores.0.iter().filter(|mark| mark.ts > ts && spans.overlaps(&mark.span));
        later.filter(|mark| is_seen(&mark.span)).map(|mark| mark.ts).max()
    }

    /// The marks, and a restore of `spans` at `ts`. Only a restore of all keys includes the keyspaces between V1 keys.
    pub(super) fn with_restore(&self, spans: &SpanSet, ts: Timestamp) -> Restores {
        let is_whole =
            |span: &&KeyRange| **span == KeyRange::all() || self.keyspaces.confines(span);
        let of_v1 = spans.without(&self.keyspaces.reserved());
        let restored = spans.spans().iter().filter(is_whole).chain(of_v1.spans()).cloned();
        self.restores.with(&restored.collect(), ts)
    }
}
