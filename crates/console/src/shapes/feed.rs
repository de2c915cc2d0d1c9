//! Feed cursors.

use cribwork_client::feed::CursorInfo;

/// Whether a cursor still holds back garbage collection, in one word.
pub fn cursor_state(info: &CursorInfo) -> &'static str {
    match info.expired {
        true => "expired",
        false if info.lag > info.max_lag => "lagging",
        false => "holding",
    }
}
