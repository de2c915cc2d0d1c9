//! The demo over mutual TLS.

use std::time::Duration;

use cribwork_tests::{Turn, assert_sound, run};

#[test]
fn the_secure_demo_runs_the_bank_and_refuses_plaintext() {
    let _turn = Turn::take();
    let args = ["demo", "--secure", "--duration", "2s", "--ranges", "2", "--output", "json"];
    let demo = run(&args, Duration::from_secs(90));
    let report = demo.json();
    assert!(report["committed"].as_u64() > Some(0), "{report}");
    assert_sound(&report);
    for shown in ["plaintext", "app/greeting: allowed", "other/greeting: refused: CW-AUTH-DENIED"] {
        assert!(demo.stderr.contains(shown), "{shown}: {demo:?}");
    }
}
