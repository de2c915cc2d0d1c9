//! Conversions for the messages of the change feed.

use cribwork_types::feed::Position;
use cribwork_types::{KeyRange, Timestamp};

use crate::generated::cribwork::feed;

impl From<KeyRange> for feed::Span {
    fn from(KeyRange { start, end }: KeyRange) -> Self {
        Self { start, end }
    }
}

impl From<feed::Span> for KeyRange {
    fn from(feed::Span { start, end }: feed::Span) -> Self {
        Self { start, end }
    }
}

impl From<Position> for feed::Position {
    fn from(position: Position) -> Self {
        let (start_ts, key) = position.within.unwrap_or_default();
        Self { ts: position.ts.get(), start_ts: start_ts.get(), key }
    }
}

impl From<feed::Position> for Position {
    fn from(wire: feed::Position) -> Self {
        let within = (wire.start_ts != 0).then_some((Timestamp(wire.start_ts), wire.key));
        Self { ts: Timestamp(wire.ts), within }
    }
}
