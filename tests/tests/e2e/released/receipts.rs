//! The transactions that `tests/upgrade/receipts.py` has sent, which a caller may send again.

use cribwork_proto::cribwork::coordinator::commit_response::Outcome;
use cribwork_proto::cribwork::coordinator::coordinator_client::CoordinatorClient;
use cribwork_proto::cribwork::coordinator::{CommitRequest, Committed};
use cribwork_tests::Node;
use prost::Message;
use serde_json::{Value, json};

use super::{assert_matches, block_on, command, items};

fn request_of(commit: &Value) -> CommitRequest {
    let digits = commit["request_hex"].as_str().unwrap();
    let byte = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    let bytes: Vec<u8> = (0..digits.len()).step_by(2).map(byte).collect();
    CommitRequest::decode(&bytes[..]).unwrap()
}

async fn repeat_commits(node: &Node, commits: &[Value]) {
    let address = format!("http://{}", node.flags().listen);
    let mut coordinator = CoordinatorClient::connect(address).await.unwrap();
    for commit in commits {
        let outcome = coordinator.commit(request_of(commit)).await.unwrap().into_inner().outcome;
        let first = Committed {
            commit_ts: commit["commit_ts"].as_u64().unwrap(),
            repeated: true,
            numbers: Vec::new(),
        };
        assert_eq!(outcome, Some(Outcome::Committed(first)), "{commit}");
    }
}

/// Each repeat returns the outcome that the release has stored, and changes nothing.
pub(super) fn check(node: &Node, expected: &Value) {
    let keyspace = ["--keyspace", expected["keyspace"].as_str().unwrap()];
    let ask = |args: &[&str]| command(node, &[&keyspace[..], args].concat()).json();
    for one_shot in items(&expected["one_shots"]) {
        let args = items(&one_shot["arguments"]).iter().map(|it| it.as_str().unwrap());
        let first = json!({"commit_ts": one_shot["commit_ts"], "repeated": true});
        assert_matches(&ask(&args.collect::<Vec<_>>()), &first);
    }
    block_on(repeat_commits(node, items(&expected["commits"])));
    let rows = ask(&["txn", "scan"]);
    let rows = items(&rows).iter().map(|it| (it["key"].as_str().unwrap(), it["value_hex"].clone()));
    assert_eq!(rows.collect::<Value>(), expected["rows"]);
}
