//! Isolation of list-append transactions, after Elle (Kingsbury and Alvaro, VLDB 2020).
//!
//! An element is appended to a key at most once and a read returns the whole list, so a read reveals the order of all
//! earlier writes of the key. That order gives Adya's dependencies between transactions (Adya, Generalized Isolation
//! Definitions, 2000): *ww* from an append to the next append, *wr* from an append to the reads that end with it, and
//! *rw* from a read to the first append that it does not see. Cycles of these dependencies are anomalies.
//!
//! Data flow: [`view`] selects the committed transactions and their list steps, [`reads`] finds the anomalies that need
//! no graph, [`versions`] infers the version order of each key, [`dependencies`] builds the graph, and [`cycles`] finds
//! and classifies its cycles.

mod cycles;
mod dependencies;
mod reads;
mod versions;
mod view;

use crate::{History, Options, Verdict};

use versions::Versions;
use view::View;

/// Checks list-append transactions. Items: committed transactions with list steps.
///
/// A transaction counts as committed if it was acknowledged, or if its outcome is unknown and an acknowledged read saw
/// one of its elements. These anomalies are violations:
///
/// | anomaly | snapshot | serializable |
/// | --- | --- | --- |
/// | incompatible-order, duplicate-element, unwritten-element, internal | yes | yes |
/// | G1a (aborted read), G1b (intermediate read), lost-update | yes | yes |
/// | G0 (ww), G1c (ww, wr), G-single (one rw), G-nonadjacent (no two rw in a row) | yes | yes |
/// | G2-item (any cycle) | no | yes, if all its transactions are serializable |
///
/// With [`Options::strict`], cycles may also use real-time edges; their names end in `-realtime`. Snapshot isolation
/// forbids G-nonadjacent as well as G-single: it allows exactly the histories in which every cycle has two consecutive
/// rw edges (Fekete et al., TODS 2005).
pub fn append(history: &History, options: &Options) -> Verdict {
    let mut verdict = Verdict::new("append");
    let view = View::new(history);
    verdict.checked = view.transactions.len() as u64;
    for ((key, element), ops) in &view.repeated {
        verdict.violation(
            format!("repeated-append: element {element} is appended to key {key} more than once"),
            ops.clone(),
        );
    }
    reads::check(&view, &mut verdict);
    let versions = Versions::new(&view, &mut verdict);
    let graph = dependencies::graph(history, &view, &versions, options.strict);
    cycles::check(&view, &graph, options.strict, &mut verdict);
    verdict
}
