//! Clients that crash at the published client's fail points. A later reader sees all of a transaction or none of it, as
//! soon as its locks can be resolved.
//!
//! Fail points are global to a process, so each crashing client runs in its own process: this test again, with
//! `FAILPOINTS` selecting where it crashes.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use cribwork_client::{Client, ClientOptions};
use cribwork_runtime::TokioRuntime;
use cribwork_tests::{Cluster, Load, wait_until_async};
use fail::FailScenario;
use tikv_client::transaction::HeartbeatOption;
use tikv_client::{CheckLevel, ProtoLockInfo, TransactionClient, TransactionOptions};
use tokio::runtime::Handle;

use super::{begin, txn_client};

/// Where the cluster is, for a process that is to die.
const ENDPOINTS: &str = "FAIL_POINTS_ENDPOINTS";
/// How long a process may take to die.
const DEATH_LIMIT: Duration = Duration::from_secs(60);
/// Keys of a transaction, one in every range unless it is to commit in one phase.
const KEYS: u8 = 4;
/// Slack for resolving a transaction, to allow for a busy machine and client backoff.
const LATE: Duration = Duration::from_secs(10);
/// More locks than there are.
const LOCKS_MAX: u32 = 65_536;

/// The point at which a client crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Death {
    /// All keys are locked.
    Prewritten,
    /// The commit has been acknowledged to the user.
    Committed,
    /// So are half of the keys.
    Halfway,
    /// As the first one, and then its garbage collector passes over the locks and raises the safe point.
    Overlooked,
}

impl Death {
    const ALL: [Self; 4] = [Self::Prewritten, Self::Committed, Self::Halfway, Self::Overlooked];

    fn fail_points(self) -> &'static str {
        match self {
            Self::Prewritten => "after-prewrite=return",
            Self::Committed => "before-commit-secondary=return(0)",
            Self::Halfway => "before-commit-secondary=return(50)",
            Self::Overlooked => "after-prewrite=return;before-cleanup-locks=return",
        }
    }

    fn before_commit(self) -> bool {
        matches!(self, Self::Prewritten | Self::Overlooked)
    }

    fn victims(self) -> Vec<Victim> {
        let mut victims = Vec::new();
        for way in [Way::TwoPhases, Way::Async, Way::OnePhase] {
            for pessimistic in [false, true] {
                for finder in [Finder::Published, Finder::Ours] {
                    victims.push(Victim { death: self, way, pessimistic, finder });
                }
            }
        }
        // Their locks last for 20 s: once is enough.
        victims.retain(|victim| self != Self::Overlooked || !victim.pessimistic);
        victims
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    TwoPhases,
    Async,
    OnePhase,
}

/// The client that encounters the locks first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finder {
    Published,
    Ours,
}

/// A transaction whose client dies.
#[derive(Clone, Copy, Debug)]
struct Victim {
    death: Death,
    way: Way,
    pessimistic: bool,
    finder: Finder,
}

impl Victim {
    fn options(self) -> TransactionOptions {
        let options = match self.pessimistic {
            true => TransactionOptions::new_pessimistic(),
            false => TransactionOptions::new_optimistic(),
        };
        let options =
            options.heartbeat_option(HeartbeatOption::NoHeartbeat).drop_check(CheckLevel::None);
        match self.way {
            Way::TwoPhases => options,
            Way::Async => options.use_async_commit(),
            Way::OnePhase => options.try_one_pc(),
        }
    }

    /// The first one is the primary.
    fn keys(self) -> Vec<Vec<u8>> {
        let range = |number| if self.way == Way::OnePhase { 0 } else { number * 0x40 };
        let key = |number| [&[range(number)], format!("{self:?}/{number}").as_bytes()].concat();
        (0..KEYS).map(key).collect()
    }

    fn value(self) -> Vec<u8> {
        format!("{self:?}").into_bytes()
    }

    /// Whether the transaction is committed, either before the crash or by the locks that it left.
    fn is_committed(self) -> bool {
        !self.death.before_commit() || self.way != Way::TwoPhases
    }

    /// How many locks its client leaves behind.
    fn locks(self) -> usize {
        let keys = usize::from(KEYS);
        match (self.way, self.death) {
            (Way::OnePhase, _) => 0,
            (_, Death::Prewritten | Death::Overlooked) => keys,
            (Way::TwoPhases, Death::Committed) => keys - 1,
            (Way::Async, Death::Committed) => keys,
            (_, Death::Halfway) => keys / 2,
        }
    }

    fn owns(self, lock: &ProtoLockInfo) -> bool {
        self.keys().contains(&lock.key)
    }
}

#[test]
fn a_client_that_dies_at_a_fail_point_leaves_all_or_nothing() {
    if let Ok(endpoints) = std::env::var(ENDPOINTS) {
        return die(endpoints.split(',').map(str::to_owned).collect());
    }
    let cluster = Cluster::with_ranges(3, KEYS.into());
    let clients = Load::new();
    let others = clients.block_on(Others::connect(cluster.endpoints()));
    for deaths in [&Death::ALL[..3], &Death::ALL[3..]] {
        for death in deaths {
            watch_die(&cluster, *death);
        }
        let victims = deaths.iter().flat_map(|death| death.victims()).collect();
        clients.block_on(others.find(victims));
    }
}

/// Runs the crashing client in a child process.
fn watch_die(cluster: &Cluster, death: Death) {
    // Without the name of the binary, which is the crate's.
    let module = module_path!().split_once("::").expect("a module").1;
    let test = format!("{module}::a_client_that_dies_at_a_fail_point_leaves_all_or_nothing");
    let mut process = Command::new(std::env::current_exe().unwrap());
    process.args(["--exact", &test, "--nocapture"]);
    process.env(ENDPOINTS, cluster.endpoints().join(",")).env("FAILPOINTS", death.fail_points());
    let ended = process.output().unwrap();
    let words = String::from_utf8_lossy(&ended.stdout);
    let died = ended.status.success() && words.contains("1 passed");
    assert!(died, "{death:?}: {words}\n{}", String::from_utf8_lossy(&ended.stderr));
}

/// The body of the child process.
fn die(endpoints: Vec<String>) {
    assert!(fail::has_failpoints());
    let points = std::env::var("FAILPOINTS").unwrap();
    let death = Death::ALL.into_iter().find(|death| death.fail_points() == points).unwrap();
    let _scenario = FailScenario::setup();
    let clients = Load::new();
    let life = async { tokio::time::timeout(DEATH_LIMIT, commit_all(endpoints, death)).await };
    clients.block_on(life).expect("it dies in time");
}

async fn commit_all(endpoints: Vec<String>, death: Death) {
    let client = txn_client(endpoints).await;
    for victim in death.victims() {
        let mut txn = client.begin_with_options(victim.options()).await.unwrap();
        for key in victim.keys() {
            txn.put(key, victim.value()).await.unwrap();
        }
        match txn.commit().await {
            Ok(committed) => assert!(committed.is_some() && !death.before_commit(), "{victim:?}"),
            Err(error) => {
                let stopped = format!("{error:?}").contains("failpoint: after-prewrite");
                assert!(stopped && death.before_commit(), "{victim:?}: {error:?}");
            }
        }
    }
    // What is done in the background is done before the process ends.
    wait_until_async("the right locks are left behind", DEATH_LIMIT, || async {
        let locks = locks(&client).await;
        let count = |victim: Victim| locks.iter().filter(|lock| victim.owns(lock)).count();
        match death.victims().into_iter().find(|victim| count(*victim) != victim.locks()) {
            None => Ok(()),
            Some(victim) => Err(format!("{victim:?}: {} locks", count(victim))),
        }
    })
    .await;
    if death == Death::Overlooked {
        pass_over_locks(&client).await;
    }
}

/// What the published client takes for the end of all locks before it raises the safe point.
async fn pass_over_locks(client: &TransactionClient) {
    let now = client.current_timestamp().await.unwrap();
    let believed = client.cleanup_locks(.., &now, Default::default()).await.unwrap();
    let left = locks(client).await.len();
    assert!(left > 0 && believed.resolved_locks == left, "{believed:?}, {left} are left");
    assert!(client.gc(now).await.unwrap());
}

async fn locks(client: &TransactionClient) -> Vec<ProtoLockInfo> {
    let now = client.current_timestamp().await.unwrap();
    client.scan_locks(&now, .., LOCKS_MAX).await.unwrap()
}

/// The surviving clients.
struct Others {
    published: TransactionClient,
    ours: Client,
}

impl Others {
    async fn connect(endpoints: Vec<String>) -> Self {
        let runtime = Arc::new(TokioRuntime::new(Handle::current()));
        let ours = Client::connect(ClientOptions::new(endpoints.clone()), runtime).await.unwrap();
        Self { published: txn_client(endpoints).await, ours }
    }

    async fn now_ms(&self) -> u64 {
        self.published.current_timestamp().await.unwrap().physical as u64
    }

    /// Checks that each transaction resolves in time to a single, correct outcome.
    async fn find(&self, victims: Vec<Victim>) {
        let locks = locks(&self.published).await;
        let mut due: Vec<(u64, Victim)> = Vec::new();
        for victim in victims {
            // Without a lock on the primary everything is decided.
            let primary = locks.iter().find(|lock| lock.key == victim.keys()[0]);
            due.push((primary.map_or(0, |lock| (lock.lock_version >> 18) + lock.lock_ttl), victim));
        }
        due.sort_by_key(|(expiry_ms, _)| *expiry_ms);
        for (expiry_ms, victim) in &due {
            let wait = Duration::from_millis(expiry_ms.saturating_sub(self.now_ms().await));
            self.check(*victim, victim.finder, wait + LATE).await;
            if !victim.is_committed() {
                assert!(self.now_ms().await > *expiry_ms, "{victim:?}: rolled back while it lived");
            }
        }
        for (_, victim) in due {
            for finder in [Finder::Published, Finder::Ours] {
                self.check(victim, finder, LATE).await;
            }
        }
        wait_until_async("no lock stays", LATE, || async {
            let left = self::locks(&self.published).await;
            if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
        })
        .await;
    }

    async fn check(&self, victim: Victim, finder: Finder, limit: Duration) {
        let what = format!("{finder:?} finds out about {victim:?}");
        let found = wait_until_async(&what, limit, || async {
            match finder {
                Finder::Published => self.read_published(victim.keys()).await,
                Finder::Ours => self.read_ours(victim.keys()).await,
            }
        })
        .await;
        let expected = victim.is_committed().then(|| victim.value());
        assert!(found.iter().all(|value| *value == expected), "{what}: {found:?}");
    }

    /// All at one timestamp.
    async fn read_published(&self, keys: Vec<Vec<u8>>) -> Result<Vec<Option<Vec<u8>>>, String> {
        let (mut txn, mut values) = (begin(&self.published).await, Vec::new());
        for key in keys {
            values.push(txn.get(key).await.map_err(|error| format!("{error:?}"))?);
        }
        Ok(values)
    }

    async fn read_ours(&self, keys: Vec<Vec<u8>>) -> Result<Vec<Option<Vec<u8>>>, String> {
        let (txn, mut values) = (self.ours.begin().await.unwrap(), Vec::new());
        for key in keys {
            let value = txn.get(key).await.map_err(|error| error.to_string())?;
            values.push(value.map(|value| value.to_vec()));
        }
        Ok(values)
    }
}
