//! The feed cursors of a released store.

use cribwork_tests::Node;
use serde_json::{Value, json};

use super::{assert_matches, block_on, command, connect, items};

/// The changes from a cursor until now. The cursor moves past them.
fn resume(node: &Node, name: &str) -> Value {
    let now = block_on(async { connect(node).await.timestamp().await.unwrap() }).get().to_string();
    let ended = command(node, &["feed", "follow", "--cursor", name, "--until", &now]);
    let lines = ended.ok().lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    lines.filter(|line| line.get("checkpoint").is_none()).collect()
}

/// Each cursor is where it was, and delivers the later changes once, including those that were still locked.
pub(super) fn check(node: &Node, expected: &Value) {
    let stored = items(expected).iter().map(|cursor| cursor["stored"].clone()).collect();
    assert_matches(&command(node, &["feed", "cursors"]).json(), &stored);
    for cursor in items(expected) {
        let name = cursor["stored"]["name"].as_str().unwrap();
        assert_matches(&resume(node, name), &json!(items(&cursor["changes"])));
        assert_eq!(resume(node, name), json!([]), "{name}");
    }
}
