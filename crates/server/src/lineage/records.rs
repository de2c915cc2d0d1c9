//! Marks on disk. Each record is a message of `lineage.proto` in [`Cf::State`], under a key that builds without marks
//! ignore.

use cribwork_engine::Engine;
use cribwork_proto::cribwork::lineage::{Mark, SavedHistory, SavedMarks, SavedRefusal};
use cribwork_rpc::ServerError;
use cribwork_types::{Cf, ClusterId, CodecError, WriteBatch};
use prost::Message;

const HISTORY_KEY: &[u8] = b"\xFFlineage-history";
const MARKS_KEY: &[u8] = b"\xFFlineage-marks";
const REFUSAL_KEY: &[u8] = b"\xFFlineage-refusal";

/// A record, or its default if there is none.
fn read<M: Message + Default>(engine: &dyn Engine, key: &[u8]) -> Result<M, ServerError> {
    let malformed = CodecError::Malformed { what: "store lineage", why: "not a known message" };
    let bytes = engine.get(Cf::State, key)?.unwrap_or_default();
    Ok(M::decode(bytes).map_err(|_| malformed)?)
}

/// The last mark of each run of this store, oldest first, and the marks that were saved last.
pub(super) fn load(engine: &dyn Engine) -> Result<(Vec<Mark>, SavedMarks), ServerError> {
    let mut history = read::<SavedHistory>(engine, HISTORY_KEY)?.runs;
    let marks: SavedMarks = read(engine, MARKS_KEY)?;
    history.extend(marks.own);
    Ok((history, marks))
}

/// Writes the runs before the current one. The batch must hold the first marks of the current run too.
pub(super) fn put_history(batch: &mut WriteBatch, earlier: &[Mark]) {
    batch.put(Cf::State, HISTORY_KEY, SavedHistory { runs: earlier.to_vec() }.encode_to_vec());
}

pub(super) fn put_marks(batch: &mut WriteBatch, marks: &SavedMarks) {
    batch.put(Cf::State, MARKS_KEY, marks.encode_to_vec());
}

/// Why this directory was refused in `cluster`, if it was.
pub(super) fn refusal(
    engine: &dyn Engine,
    cluster: ClusterId,
) -> Result<Option<String>, ServerError> {
    let saved: SavedRefusal = read(engine, REFUSAL_KEY)?;
    Ok((saved.cluster_id == cluster.get()).then_some(saved.reason))
}

/// Records a refusal durably. Otherwise a later start could reach only peers that know too little to refuse it.
pub(super) fn save_refusal(
    engine: &dyn Engine,
    cluster: ClusterId,
    reason: &str,
) -> Result<(), ServerError> {
    let saved = SavedRefusal { cluster_id: cluster.get(), reason: reason.to_owned() };
    let mut batch = WriteBatch::new();
    batch.put(Cf::State, REFUSAL_KEY, saved.encode_to_vec());
    engine.write(&batch)?;
    Ok(engine.sync()?)
}

#[cfg(test)]
mod tests {
    use cribwork_engine::MemoryEngine;
    use cribwork_proto::cribwork::lineage::PeerMark;

    use super::*;

    #[test]
    fn the_format_is_frozen() {
        let mark = |run| Mark { run, incarnation: 0x0807_0605_0403_0201, step: 9 };
        let peers = vec![PeerMark { store: 4, mark: Some(mark(3)) }];
        let marks = SavedMarks { cluster_id: 7, own: Some(mark(2)), peers };
        let bytes = |run| [8, run, 17, 1, 2, 3, 4, 5, 6, 7, 8, 24, 9];
        let mut batch = WriteBatch::new();
        batch.put(Cf::State, HISTORY_KEY, [&[10, 13][..], &bytes(1)].concat());
        let saved = [&[8, 7, 18, 13][..], &bytes(2), &[26, 17, 8, 4, 18, 13], &bytes(3)].concat();
        batch.put(Cf::State, MARKS_KEY, saved);
        let engine = MemoryEngine::new();
        engine.write(&batch).unwrap();
        assert_eq!(load(&*engine).unwrap(), (vec![mark(1), mark(2)], marks));
    }

    #[test]
    fn a_refusal_survives_a_power_cut_but_not_a_recovery_into_another_cluster() {
        let engine = MemoryEngine::new();
        assert_eq!(refusal(&*engine, ClusterId(7)).unwrap(), None);
        save_refusal(&*engine, ClusterId(7), "why").unwrap();
        let engine = engine.crash();
        assert_eq!(refusal(&*engine, ClusterId(7)).unwrap().as_deref(), Some("why"));
        assert_eq!(refusal(&*engine, ClusterId(8)).unwrap(), None);
    }
}
