//! Tests of the driver, with fake workers.

use cribwork_testkit::TestRuntime;

use super::*;

/// Takes `latency` per operation; every `fails`th operation fails.
struct Fake {
    runtime: Arc<dyn Runtime>,
    latency: Duration,
    fails: u32,
    count: u32,
}

impl Worker for Fake {
    type Job = ();

    fn next(&mut self) -> ((), Touched) {
        self.count += 1;
        ((), Touched::one(0))
    }

    async fn run(&mut self, (): ()) -> Outcome {
        self.runtime.sleep(self.latency).await;
        match self.count.checked_rem(self.fails) {
            Some(0) => Outcome::Failed("on purpose".to_owned()),
            _ => Outcome::Done,
        }
    }
}

fn fake(runtime: &Arc<dyn Runtime>, latency_ms: u64, fails: u32) -> Fake {
    let latency = Duration::from_millis(latency_ms);
    Fake { runtime: runtime.clone(), latency, fails, count: 0 }
}

#[tokio::test(start_paused = true)]
async fn workers_run_until_the_time_is_up() {
    let runtime: Arc<dyn Runtime> = TestRuntime::new();
    let options = CommonOptions { duration: Duration::from_secs(2), ..Default::default() };
    let workers = vec![fake(&runtime, 10, 0), fake(&runtime, 20, 0)];
    let (workers, summary) = drive("fake", &runtime, &options, 1, workers).await.unwrap();
    assert_eq!(workers.iter().map(|worker| worker.count).collect::<Vec<_>>(), [200, 100]);
    assert_eq!((summary.ops, summary.errors, summary.worker_ops_min), (300, 0, 100));
    assert!((summary.duration_s - 2.0).abs() < 0.01, "{summary:?}");
    assert!(summary.max_gap_ms <= 11.0, "{summary:?}");
}

#[tokio::test(start_paused = true)]
async fn a_failure_is_an_error_and_no_operation() {
    let runtime: Arc<dyn Runtime> = TestRuntime::new();
    let options = CommonOptions { duration: Duration::from_secs(1), ..Default::default() };
    let workers = vec![fake(&runtime, 10, 2)];
    let (workers, summary) = drive("fake", &runtime, &options, 1, workers).await.unwrap();
    assert_eq!(summary.ops + summary.errors, u64::from(workers[0].count));
    assert!(summary.errors >= 8, "{summary:?}");
    assert!(summary.max_gap_ms >= 120.0, "10 + 100 of pause + 10: {summary:?}");
}

#[tokio::test(start_paused = true)]
async fn a_stopped_load_finishes_its_operations_and_reports_them() {
    let runtime: Arc<dyn Runtime> = TestRuntime::new();
    let (options, stop) = (CommonOptions::default(), LoadStop::default());
    assert!(!stop.end_load(), "no load has begun");
    let load = drive("fake", &runtime, &options, 1, vec![fake(&runtime, 100, 0)]);
    let (outcome, ended) = tokio::join!(stop.clone().control(load), async {
        runtime.sleep(Duration::from_millis(250)).await;
        [stop.end_load(), stop.end_load()]
    });
    assert_eq!((outcome.unwrap().1.ops, ended), (3, [true, false]));
}

#[tokio::test(start_paused = true)]
async fn the_workers_share_a_rate() {
    let runtime: Arc<dyn Runtime> = TestRuntime::new();
    let options = CommonOptions { duration: Duration::from_secs(2), ..Default::default() };
    let workers = vec![fake(&runtime, 10, 0), fake(&runtime, 500, 0)];
    let load = drive("fake", &runtime, &options, 1, workers);
    let (workers, _) = LoadStop::paced(std::num::NonZeroU32::new(10)).control(load).await.unwrap();
    assert_eq!(workers.iter().map(|worker| worker.count).collect::<Vec<_>>(), [10, 4]);
}

/// A worker that panics is reported, not waited for.
#[tokio::test(start_paused = true)]
async fn a_lost_worker_ends_the_run() {
    struct Bad;
    impl Worker for Bad {
        type Job = ();
        fn next(&mut self) -> ((), Touched) {
            ((), Touched::one(0))
        }
        async fn run(&mut self, (): ()) -> Outcome {
            panic!("on purpose");
        }
    }
    let runtime: Arc<dyn Runtime> = TestRuntime::new();
    let outcome = drive("bad", &runtime, &CommonOptions::default(), 1, vec![Bad]).await;
    assert_eq!(outcome.err(), Some(WorkloadError::WorkerLost));
}
