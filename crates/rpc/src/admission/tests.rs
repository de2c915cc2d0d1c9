//! Admission control as a whole, on a paused clock.

use std::pin::pin;
use std::task::Poll;

use cribwork_runtime::TokioRuntime;
use futures::future::join_all;
use futures::{FutureExt, poll};
use http_body::Body as _;
use tokio::runtime::Handle;
use tokio::time::{Instant, advance};

use super::port::timeout_of;
use super::window::Sizes;
use super::*;
use crate::connection_limiter::{ConnectionLimiter, ConnectionLimits};

const MIB: usize = 1 << 20;

fn node(requests_max: usize) -> Arc<Admission> {
    let (response_bytes_max, response_memory_max) = (32 * MIB, 64 * MIB);
    let limits =
        Limits { requests_max, response_bytes_max, response_memory_max, ..Limits::default() };
    Admission::new(limits, Arc::new(TokioRuntime::new(Handle::current())))
}

fn user(node: &Admission, name: &str) -> Requester {
    Requester::new(node.sender(SenderName::User(name.to_owned())))
}

fn admit_now(node: &Arc<Admission>, requester: &Requester, lane: Lane) -> Option<Permit> {
    node.admit(requester, lane, 0).now_or_never()?.ok()
}

/// Takes permits until the next request would wait or be refused.
fn fill(node: &Arc<Admission>, requester: &Requester, lane: Lane) -> Vec<Permit> {
    std::iter::from_fn(|| admit_now(node, requester, lane)).collect()
}

#[tokio::test(start_paused = true)]
async fn a_flood_delays_neither_a_light_user_nor_other_lanes() {
    let node = node(16_384);
    let (flood, light) = (user(&node, "flood"), user(&node, "light"));
    let mut running = fill(&node, &flood, Lane::Write);
    assert_eq!(running.len(), Sizes::WAITING.at_start);
    let mut queued = pin!(node.admit(&flood, Lane::Write, 0));
    assert!(poll!(queued.as_mut()).is_pending());
    assert!(admit_now(&node, &light, Lane::Write).is_some());
    assert!(admit_now(&node, &flood, Lane::Scan).is_some());
    let mut backup = light.clone();
    backup.is_background = true;
    assert!(admit_now(&node, &backup, Lane::Write).is_none());
    running[0].leave_window();
    assert!(matches!(poll!(queued), Poll::Ready(Ok(_))));
}

#[tokio::test(start_paused = true)]
async fn batched_requests_share_places_but_still_fill_the_window() {
    let node = node(1 << 20);
    let flood = user(&node, "flood");
    let join = || {
        let mut permit = admit_now(&node, &flood, Lane::Write)?;
        permit.join_batch();
        Some(permit)
    };
    let running: Vec<_> = std::iter::from_fn(join).collect();
    assert_eq!(running.len().div_ceil(BATCHED_PER_PLACE), Sizes::WAITING.at_start);
}

#[tokio::test(start_paused = true)]
async fn work_that_frees_resources_is_refused_last() {
    let node = node(80);
    let (flood, other) = (user(&node, "flood"), user(&node, "other"));
    let _hashing = admit_now(&node, &flood, Lane::Password);
    let mut queued: Vec<_> =
        (0..80).map(|_| Box::pin(node.admit(&flood, Lane::Password, 0))).collect();
    queued.retain_mut(|it| it.now_or_never().is_none());
    assert_eq!(queued.len(), 19);
    assert!(poll!(pin!(node.admit(&other, Lane::Password, 0))).is_pending());
    let reads = fill(&node, &flood, Lane::Point);
    assert_eq!((reads.len(), fill(&node, &flood, Lane::Ending).len()), (60, 20));
    let usage = node.usage().into_iter().find(|it| it.name == *flood.sender.name()).unwrap();
    assert_eq!((usage.waiting, usage.refused), (19, 63));
}

#[tokio::test(start_paused = true)]
async fn logins_of_many_hosts_take_a_small_part_of_the_limit_whatever_else_runs() {
    let node = node(80);
    let hosts: Vec<_> = (0..80).map(|number| user(&node, &number.to_string())).collect();
    let _hashing = admit_now(&node, &hosts[0], Lane::Password);
    let _reads: Vec<_> = (0..30).map(|_| admit_now(&node, &hosts[0], Lane::Point)).collect();
    let mut queued: Vec<_> = (hosts[..1].iter().chain(&hosts))
        .map(|host| Box::pin(node.admit(host, Lane::Password, 0)))
        .collect();
    queued.retain_mut(|it| it.now_or_never().is_none());
    let first = node.usage().into_iter().find(|it| it.name == *hosts[0].sender.name()).unwrap();
    assert_eq!((queued.len(), first.waiting), (29, 2));
}

#[tokio::test(start_paused = true)]
async fn a_request_whose_caller_has_left_never_starts() {
    let node = node(100);
    let mut caller = user(&node, "caller");
    let presence = caller.track_presence();
    let first = admit_now(&node, &caller, Lane::Password);
    let mut queued = pin!(node.admit(&caller, Lane::Password, 7));
    assert!(poll!(queued.as_mut()).is_pending());
    drop((presence, first));
    assert_eq!(queued.await.err(), Some(Refusal::Expired), "worked for a caller that has left");
    assert_eq!(node.request_bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_place_that_is_given_up_passes_its_turn_on() {
    let node = node(100);
    let caller = user(&node, "caller");
    let first = admit_now(&node, &caller, Lane::Password);
    let [mut early, mut late, mut last] =
        [(); 3].map(|()| Box::pin(node.admit(&caller, Lane::Password, 1)));
    assert!([&mut early, &mut late, &mut last].into_iter().all(|it| it.now_or_never().is_none()));
    // `early` leaves before its turn, and `late` after it.
    drop((early, first, late));
    assert!(matches!(poll!(last.as_mut()), Poll::Ready(Ok(_))));
    assert_eq!((node.request_bytes(), node.requests.load(Ordering::Relaxed)), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_refusal_arrives_before_the_deadline_and_hung_requests_close_no_lane() {
    let node = node(16_384);
    let (mut caller, start) = (user(&node, "caller"), Instant::now());
    let _hung = fill(&node, &caller, Lane::Write);
    let patient = caller.clone();
    caller.give_up_at(node.runtime.now() + Duration::from_millis(500));
    assert_eq!(node.admit(&caller, Lane::Write, 0).await.err(), Some(Refusal::Delayed));
    assert_eq!(start.elapsed(), Duration::from_millis(450));
    assert!(node.admit(&patient, Lane::Write, 0).await.is_ok());
    assert_eq!(node.admit(&caller, Lane::Write, 0).await.err(), Some(Refusal::Expired));
}

/// Callers that give up after 2 s and try again at once, on a worker that serves ten a second.
#[tokio::test(start_paused = true)]
async fn more_callers_get_no_less_done() {
    for callers in [8, 1000] {
        let (node, end) = (node(16_384), Instant::now() + Duration::from_secs(60));
        let caller = user(&node, "caller");
        let call = async || {
            let _permit = node.admit(&caller, Lane::Password, 0).await.unwrap();
            node.runtime.sleep(Duration::from_millis(100)).await;
        };
        let served = join_all((0..callers).map(async |number| {
            node.runtime.sleep(Duration::from_millis(2 * number)).await;
            let mut served = 0;
            while Instant::now() < end {
                served += u32::from(tokio::time::timeout(2 * STALE_AFTER, call()).await.is_ok());
            }
            served
        }));
        let served: u32 = served.await.into_iter().sum();
        assert!(served >= 570, "{callers} callers got {served} of 600 calls done");
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_that_waits_for_memory_is_overtaken_only_by_small_ones() {
    let node = node(100);
    let (budget, caller) = (node.responses(), Requester::default());
    let unsent = budget.recipient(Box::new(|| ())).charge(30 * MIB);
    let mut reservation = pin!(node.reserve_response(&caller, usize::MAX));
    assert!(poll!(reservation.as_mut()).is_pending());
    assert!(!budget.admits(2 * MIB, 2 * MIB) && budget.admits(MIB, MIB));
    drop(unsent);
    let mut held = reservation.await.unwrap();
    assert_eq!(budget.used(), 32 * MIB);
    held.resize(55 * MIB);
    assert!(!budget.admits(2 * MIB, 2 * MIB) && budget.admits(MIB, MIB));
    drop(held);
    assert_eq!(budget.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn only_a_client_that_reads_nothing_is_disconnected() {
    let (node, caller) = (node(100), Requester::default());
    let closed = Arc::new(Mutex::new(Vec::new()));
    let client = |name: &'static str| {
        let closed = closed.clone();
        node.responses().recipient(Box::new(move || closed.lock().push(name)))
    };
    let (_idle, _unread) = (client("idle"), client("stalled").charge(20 * MIB));
    let mut read_slowly = client("slow").charge(20 * MIB);
    let mut reservation = pin!(node.reserve_response(&caller, usize::MAX));
    let outcome = loop {
        if let Poll::Ready(outcome) = poll!(reservation.as_mut()) {
            break outcome;
        }
        drop(read_slowly.split(1));
        advance(Duration::from_secs(1)).await;
    };
    assert_eq!(*closed.lock(), ["stalled"]);
    // The test's connection never closes, so the wait times out.
    assert_eq!(outcome.err(), Some(Refusal::ResponseMemory));
}

#[tokio::test]
async fn a_response_stays_charged_until_its_last_piece_is_written() {
    let node = node(100);
    let limits = ConnectionLimits { connections_max: 9, open_requests_max: 9 };
    let connection =
        ConnectionLimiter::new(limits, node.runtime.clone()).admit(&Default::default());
    let (budget, text) = (node.responses().clone(), "x".repeat(MIB));
    let mut response = http::Response::new(tonic::body::Body::new(text.clone()));
    response.extensions_mut().insert(Arc::new(budget.hold(3 * MIB)));
    let caller = user(&node, "caller");
    let permit = node.admit(&caller, Lane::Scan, 7).await.unwrap();
    response.extensions_mut().insert(Arc::new(Sending::from(permit)));
    let to = Destination { budget: budget.clone(), sender: Sender::default(), connection };
    let (mut body, mut sent) = (pin!(to.charge(response).into_body()), Vec::new());
    assert_eq!(budget.used(), 3 * MIB);
    while let Some(frame) = std::future::poll_fn(|it| body.as_mut().poll_frame(it)).await {
        let piece = frame.unwrap().into_data().unwrap();
        assert!((MIB - 4..=MIB).contains(&budget.used()) && piece.len() < MIB);
        assert_eq!(node.request_bytes(), 7, "the permit lasts as long");
        sent.extend_from_slice(&piece);
    }
    assert!(sent == text.as_bytes() && budget.used() == 0 && node.request_bytes() == 0);
}

#[test]
fn a_timeout_is_read_in_every_unit_and_a_bad_one_is_ignored() {
    let read = |text: &str| {
        let name = http::HeaderName::from_static("grpc-timeout");
        timeout_of(&[(name, text.parse().unwrap())].into_iter().collect()).map(|it| it.as_millis())
    };
    let valid = ["1H", "2M", "3S", "4m", "5000u", "6000000n"];
    assert_eq!(valid.map(read), [3_600_000, 120_000, 3000, 4, 5, 6].map(Some));
    assert_eq!(["", "S", "7", "-1S", "1x", "99999999999H"].map(read), [None; 6]);
}
