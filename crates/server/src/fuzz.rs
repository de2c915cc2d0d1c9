//! Fuzzes the parser of audited requests.

use cribwork_fuzz::{Shape, target};

use crate::api::privileged;

#[test]
fn audited_requests() {
    let methods = ["Config", "Change", "Split", "Scatter", "MoveReplica"];
    let seed: &[u8] = b"\0\0\0\0\x0a\x0a\x04auth\x12\x02on";
    let describe = |bytes: &[u8]| {
        let body = bytes::Bytes::copy_from_slice(bytes);
        methods.map(|method| privileged::target(&format!("/service/{method}"), &body))
    };
    assert_eq!(describe(seed)[0].as_deref(), Some("auth = on"));
    target("audited_requests")
        .seed(seed)
        .run(|bytes| Shape::of(&describe(bytes).map(|it| it.is_some())));
}
