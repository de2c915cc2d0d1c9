//! Keeps automatic splits from parting the newest entry of a log from its counter, which would make each append a
//! transaction across ranges.

use bytes::Bytes;
use cribwork_engine::{EngineError, EngineSnapshot};
use cribwork_types::{Cf, KeyRange, key, log_key, mutant};

/// `bound`, or the key just after the counter that it would part from the end of its log. That may be beyond `span`.
pub(crate) fn past_counters(
    snapshot: &dyn EngineSnapshot,
    span: &KeyRange,
    mut bound: Bytes,
) -> Result<Bytes, EngineError> {
    let mut rows = snapshot.cursor(Cf::Write, span);
    // An entry such as number 255 looks like a counter too. Each further match has a shorter prefix, so this ends.
    while span.contains(&bound)
        && rows.seek(&bound)?
        && let Ok((next, _)) = key::decode_prefix(rows.key())
        && let Some(prefix) = log_key::prefix_of_counter(&next)
        && bound > key::encode(&log_key::entry(prefix, 1))
        && !mutant!("split-parts-log")
    {
        bound = key::encode(&log_key::span(prefix).end).into();
    }
    Ok(bound)
}

#[cfg(test)]
mod tests {
    use cribwork_engine::{Engine, MemoryEngine};
    use cribwork_types::{Timestamp, WriteBatch};

    use super::*;

    #[test]
    fn only_a_bound_at_the_end_of_a_log_moves() {
        let entry = |number| log_key::entry(b"log", number);
        let counter = log_key::counter(b"log");
        let mut batch = WriteBatch::new();
        for plain in [entry(253), entry(254), entry(255), counter.clone(), log_key::counter(b"m")] {
            batch.put(Cf::Write, key::encode_versioned(&plain, Timestamp(5)), "record");
        }
        let engine = MemoryEngine::new();
        engine.write(&batch).unwrap();
        let moved = |plain: &[u8]| {
            let bound = key::encode(plain).into();
            let bound = past_counters(&*engine.snapshot(), &KeyRange::all(), bound).unwrap();
            key::decode(&bound).unwrap()
        };
        for bound in [entry(255), entry(256), counter] {
            assert_eq!(moved(&bound), b"log\xff\0", "a split parted a log from its counter");
        }
        for bound in ["log".into(), entry(254), "m".into(), "z".into()] {
            assert_eq!(moved(&bound), bound);
        }
    }
}
