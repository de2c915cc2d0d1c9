//! The change feed, through the SDK and the command line.

mod command;
mod cursors;
mod delivery;
mod locks;
mod one_shot;
mod refusals;
mod restores;

use std::time::Duration;

use bytes::Bytes;
use cribwork_client::feed::{Change, Feed, FeedError, FeedEvent, FeedOptions, Position};
use cribwork_client::{Client, ClientError, ClientOptions};
use cribwork_tests::{Cluster, Load, Process, count_exact_integers, wait_until};
use cribwork_types::{KeyRange, Timestamp};
use serde_json::Value;

/// How long any one step may take.
const LIMIT: Duration = Duration::from_secs(120);

/// A cluster and a client, with blocking calls.
struct Rig {
    client: Client,
    tasks: Load,
    cluster: Cluster,
}

impl Rig {
    /// The keys below `m` and the others lie in different ranges.
    fn start(nodes: usize) -> Self {
        let (cluster, tasks) = (Cluster::with_ranges(nodes, 1), Load::new());
        let options = ClientOptions { timeout: LIMIT, ..ClientOptions::new(cluster.endpoints()) };
        let client = tasks.block_on(Client::connect_with_options(options)).unwrap();
        tasks.block_on(client.split(["m"])).unwrap();
        Self { client, tasks, cluster }
    }

    #[track_caller]
    fn wait<T>(&self, work: impl Future<Output = T>) -> T {
        let done = self.tasks.block_on(async { tokio::time::timeout(LIMIT, work).await });
        done.expect("the step ends in time")
    }

    fn now(&self) -> Timestamp {
        self.wait(self.client.timestamp()).unwrap()
    }

    /// Commits puts and deletions, given in key order. Returns the changes that a feed must deliver.
    fn commit(&self, writes: impl IntoIterator<Item = (Bytes, Option<Bytes>)>) -> Vec<Change> {
        let writes: Vec<_> = writes.into_iter().collect();
        let transaction = self.wait(self.client.begin()).unwrap();
        for (key, value) in writes.iter().cloned() {
            match value {
                Some(value) => transaction.put(key, value).unwrap(),
                None => transaction.delete(key).unwrap(),
            }
        }
        let (start_ts, commit_ts) =
            (transaction.start_ts(), self.wait(transaction.commit()).unwrap());
        let count = writes.len();
        let change = |(number, (key, value))| Change {
            key,
            value,
            start_ts,
            commit_ts,
            last: number == count,
        };
        (1..).zip(writes).map(change).collect()
    }

    fn put(&self, key: &'static str, value: &'static str) -> Change {
        self.commit([(key.into(), Some(value.into()))]).remove(0)
    }

    fn follow(&self, spans: &[KeyRange], after: Position) -> Feed {
        let options = FeedOptions { spans: spans.to_vec(), after: Some(after), unordered: false };
        self.wait(self.client.feed(options)).unwrap()
    }

    /// Reads up to a checkpoint at or above `until`, and checks that no change follows its checkpoint.
    #[track_caller]
    fn read(&self, feed: &mut Feed, until: Timestamp) -> Vec<Change> {
        let (mut changes, mut checkpoint) = (Vec::<Change>::new(), feed.position().complete_ts());
        self.wait(async {
            while checkpoint < until {
                match feed.next().await.unwrap() {
                    FeedEvent::Change(change) => {
                        assert!(
                            change.commit_ts > checkpoint,
                            "{} after {checkpoint}",
                            change.position()
                        );
                        changes.push(change);
                    }
                    FeedEvent::Checkpoint(ts) => {
                        assert!(ts > checkpoint, "checkpoint {ts} after {checkpoint}");
                        assert!(changes.last().is_none_or(|it| it.last && it.commit_ts <= ts));
                        checkpoint = ts;
                    }
                }
            }
        });
        changes
    }

    /// The first event of a new feed, or the error that comes instead.
    fn first_event(&self, spans: &[KeyRange], after: Timestamp) -> Result<FeedEvent, ClientError> {
        let (spans, after) = (spans.to_vec(), Some(Position::at(after)));
        self.wait(async {
            self.client.feed(FeedOptions { spans, after, unordered: false }).await?.next().await
        })
    }

    /// Waits until garbage collection has made the history after `ts` unreadable.
    fn wait_until_collected(&self, ts: Timestamp) {
        wait_until("the feed is refused", LIMIT, || match self.first_event(&[], ts) {
            Err(error) if FeedError::of(&error) == Some(FeedError::TooOld) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }

    /// Starts `feed follow` with JSON output.
    fn spawn_follow(&self, flags: &[&str]) -> Process {
        self.cluster.spawn(&[&["feed", "follow", "--output", "json"], flags].concat())
    }
}

/// The complete lines of JSON in `text`.
fn json_lines(text: &str) -> Vec<Value> {
    let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    let lines = lines.map(|line| serde_json::from_str(line).unwrap());
    lines.inspect(|line| _ = count_exact_integers(line)).collect()
}

/// Waits until `feed follow` has printed a checkpoint at or above `ts`.
#[track_caller]
fn wait_for_checkpoint(follow: &mut Process, ts: Timestamp) {
    wait_until("a checkpoint", LIMIT, || {
        assert!(follow.is_running(), "{}", follow.stderr());
        let lines = json_lines(&follow.stdout());
        let reached = lines.iter().any(|line| line["checkpoint"].as_u64() >= Some(ts.get()));
        if reached { Ok(()) } else { Err(format!("{:?}; {}", lines.last(), follow.stderr())) }
    });
}

/// Checks that `feed follow` fails with the error `code` and a hint, and returns the message.
#[track_caller]
fn fails_with(mut follow: Process, code: &str) -> String {
    let ended = follow.wait(LIMIT);
    let failure = json_lines(&ended.stderr).pop().unwrap_or_default();
    assert!(ended.code == Some(1) && failure["code"] == code, "{ended:?}");
    assert!(failure["hint"].as_str().is_some_and(|hint| !hint.is_empty()), "{failure}");
    failure["message"].as_str().unwrap().to_owned()
}
