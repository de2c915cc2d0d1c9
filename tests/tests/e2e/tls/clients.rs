//! Whole clients over mutual TLS: TiKV's Rust client, and the demo.

use std::time::Duration;

use cribwork_tests::{Turn, assert_sound, run};
use tikv_client::{Config, RawClient, TransactionClient};

use super::Rig;

#[test]
fn the_rust_client_of_tikv_needs_a_certificate() {
    let rig = Rig::cluster(1, "required");
    let (alice, endpoints) = (rig.certs.user("alice"), vec![rig.address(0).to_owned()]);
    let plain = Config::default().with_timeout(Duration::from_secs(10));
    let secure = plain.clone().with_security(alice.ca, alice.certificate.unwrap(), alice.key);
    rig.wait(async {
        let raw = RawClient::new_with_config(endpoints.clone(), secure.clone()).await.unwrap();
        raw.put(b"k".to_vec(), "raw").await.unwrap();
        assert_eq!(raw.get(b"k".to_vec()).await.unwrap(), Some(b"raw".to_vec()));

        let client = TransactionClient::new_with_config(endpoints.clone(), secure).await.unwrap();
        let mut writer = client.begin_optimistic().await.unwrap();
        writer.put(b"k".to_vec(), "txn").await.unwrap();
        writer.commit().await.unwrap();
        let mut reader = client.begin_optimistic().await.unwrap();
        let read = reader.get(b"k".to_vec()).await;
        reader.rollback().await.unwrap();
        assert_eq!(read.unwrap(), Some(b"txn".to_vec()));

        assert!(RawClient::new_with_config(endpoints.clone(), plain.clone()).await.is_err());
        assert!(TransactionClient::new_with_config(endpoints, plain).await.is_err());
    });
}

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
