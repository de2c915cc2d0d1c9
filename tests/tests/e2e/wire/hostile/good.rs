//! A well-behaved client that runs concurrently with the hostile ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cribwork_proto::kvrpcpb::{Context, RawGetRequest, RawPutRequest};
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_tests::wait_until;
use tonic::transport::Endpoint;

/// An operation that takes this long hangs. Each attack lasts until this client has made progress.
const OPERATION_LIMIT: Duration = Duration::from_secs(20);
/// The client reconnects after this many operations, as a new client would.
const OPERATIONS_PER_CONNECTION: u64 = 50;
const FIRST_REQUEST_ATTEMPTS: usize = 3;

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    operations: AtomicU64,
    slowest_ms: AtomicU64,
}

/// Runs puts and gets until stopped.
pub(super) struct GoodClient {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Result<(), String>>>,
}

impl GoodClient {
    pub(super) fn start(address: &str, context: Context) -> Self {
        let (shared, address) = (Arc::new(Shared::default()), format!("http://{address}"));
        let inside = shared.clone();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(work(&inside, address, context))
        });
        Self { shared, thread: Some(thread) }
    }

    /// Waits for some more operations, so that the client overlaps with any concurrent activity.
    #[track_caller]
    pub(super) fn goes_on(&self, what: &str) {
        let enough = self.shared.operations.load(Ordering::Relaxed) + OPERATIONS_PER_CONNECTION;
        wait_until(what, Duration::from_secs(60), || {
            let done = self.shared.operations.load(Ordering::Relaxed);
            let ended = self.thread.as_ref().is_none_or(JoinHandle::is_finished);
            // `failure` reports why it ended.
            if done >= enough || ended { Ok(()) } else { Err(format!("{done} of {enough}")) }
        });
    }

    /// Why an operation has failed, if one has.
    pub(super) fn failure(&mut self) -> Option<String> {
        self.thread.take_if(|thread| thread.is_finished())?.join().expect("no panic").err()
    }

    /// Ends it: how many operations, and the slowest.
    #[track_caller]
    pub(super) fn finish(mut self) -> (u64, Duration) {
        self.shared.stop.store(true, Ordering::Relaxed);
        let outcome = self.thread.take().expect("it was started").join().expect("no panic");
        assert_eq!(outcome, Ok(()), "an operation of the good client");
        let slowest = self.shared.slowest_ms.load(Ordering::Relaxed);
        (self.shared.operations.load(Ordering::Relaxed), Duration::from_millis(slowest))
    }
}

async fn work(shared: &Shared, address: String, context: Context) -> Result<(), String> {
    let connect = || async {
        let endpoint = Endpoint::from_shared(address.clone()).unwrap();
        let channel = endpoint.connect_timeout(OPERATION_LIMIT).connect().await;
        let mut client = TikvClient::new(channel.map_err(|error| format!("connect: {error:?}"))?);
        // Until its first request, a connection is one of the crowd and may be evicted. The channel then reconnects.
        let first = || RawGetRequest { context: Some(context.clone()), ..Default::default() };
        for _ in 0..FIRST_REQUEST_ATTEMPTS {
            if client.raw_get(first()).await.is_ok() {
                break;
            }
        }
        Ok::<_, String>(client)
    };
    let mut client = connect().await?;
    while !shared.stop.load(Ordering::Relaxed) {
        let number = shared.operations.load(Ordering::Relaxed);
        let started = Instant::now();
        let operation = async {
            if number % OPERATIONS_PER_CONNECTION == OPERATIONS_PER_CONNECTION - 1 {
                client = connect().await?;
            }
            put_and_get(&mut client, &context, number).await
        };
        let outcome = tokio::time::timeout(OPERATION_LIMIT, operation).await;
        let took = started.elapsed();
        outcome.map_err(|_| format!("operation {number}: not within {OPERATION_LIMIT:?}"))??;
        shared.slowest_ms.fetch_max(took.as_millis() as u64, Ordering::Relaxed);
        shared.operations.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

async fn put_and_get(
    client: &mut TikvClient<tonic::transport::Channel>,
    context: &Context,
    number: u64,
) -> Result<(), String> {
    let key = Bytes::from(format!("good/{}", number % 100));
    let value = Bytes::from(format!("value {number}"));
    let context = Some(context.clone());
    let put = RawPutRequest {
        context: context.clone(),
        key: key.clone(),
        value: value.clone(),
        ..Default::default()
    };
    let answer = client.raw_put(put).await.map_err(|error| format!("put: {error:?}"))?.into_inner();
    if answer.region_error.is_some() || !answer.error.is_empty() {
        return Err(format!("put: {answer:?}"));
    }
    let get = RawGetRequest { context, key, ..Default::default() };
    let answer = client.raw_get(get).await.map_err(|error| format!("get: {error:?}"))?.into_inner();
    if answer.value == value { Ok(()) } else { Err(format!("get: {answer:?}")) }
}
