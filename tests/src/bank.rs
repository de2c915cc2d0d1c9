//! Checks on the bank workload's report that must hold under any injected fault.

use serde_json::Value;

/// Asserts that every acknowledged transfer is present, no failed transfer is, the total balance is unchanged, and no
/// client saw an error. Panics with the report otherwise.
pub fn assert_sound(report: &Value) {
    assert_eq!(report["ok"], true, "{report}");
    let violations = ["acknowledged_lost", "aborted_but_applied", "replay_mismatch", "errors"];
    assert_eq!(violations.map(|field| report[field].as_u64()), [Some(0); 4], "{report}");
    assert_eq!(report["total_expected"], report["total_observed"], "{report}");
}
