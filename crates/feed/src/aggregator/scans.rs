//! The scans of one step. Each store has a *lane* of spans, which is read page by page, and the lanes run in parallel.

use std::collections::VecDeque;

use cribwork_proto::cribwork::feed as wire;
use cribwork_rpc::ServerError;
use cribwork_types::{BoxFuture, KeyRange, SpanSet};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

/// The pages that one feed asks for at a time.
const PAGES_MAX: usize = 8;

/// The spans that a lane has yet to read.
type Lane = VecDeque<KeyRange>;
pub(super) type Page = Result<wire::ScanResponse, ServerError>;

pub(super) struct Scans {
    /// The lanes without a page in flight. They take turns.
    waiting: VecDeque<Lane>,
    running: FuturesUnordered<BoxFuture<(Lane, Page)>>,
}

impl Scans {
    pub(super) fn new(lanes: &[SpanSet]) -> Self {
        let waiting = lanes.iter().map(|lane| lane.spans().iter().cloned().collect()).collect();
        Self { waiting, running: FuturesUnordered::new() }
    }

    /// The changes of the next page of any lane; `None` at the end. `scan` starts to read the first page of a span.
    pub(super) async fn next(
        &mut self,
        scan: impl Fn(KeyRange) -> BoxFuture<Page>,
    ) -> Result<Option<Vec<wire::Change>>, ServerError> {
        self.start(&scan);
        let Some((mut lane, page)) = self.running.next().await else { return Ok(None) };
        let page = page?;
        match lane.front_mut() {
            Some(span) if !page.next.is_empty() => span.start = page.next.to_vec().into(),
            _ => drop(lane.pop_front()),
        }
        self.waiting.push_back(lane);
        // The stores then read while the caller sorts or sends.
        self.start(&scan);
        Ok(Some(page.changes))
    }

    fn start(&mut self, scan: &impl Fn(KeyRange) -> BoxFuture<Page>) {
        while self.running.len() < PAGES_MAX
            && let Some(lane) = self.waiting.pop_front()
        {
            if let Some(span) = lane.front() {
                let page = scan(span.clone());
                self.running.push(Box::pin(async move { (lane, page.await) }));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use bytes::Bytes;
    use futures::FutureExt;

    use super::*;

    #[test]
    fn stores_are_scanned_at_once_up_to_a_limit_and_every_page_arrives() {
        let span = |first: u8| KeyRange::new(vec![first], vec![first + 2]);
        let lanes: Vec<SpanSet> =
            (0..20).map(|at| [span(at * 10), span(at * 10 + 5)].into_iter().collect()).collect();
        let (mut scans, mut keys, started) = (Scans::new(&lanes), Vec::new(), Cell::new(0));
        // A page has one key.
        let scan = |span: KeyRange| -> BoxFuture<Page> {
            started.set(started.get() + 1);
            let next = Some(Bytes::from(vec![span.start[0] + 1])).filter(|next| *next < span.end);
            let changes = vec![wire::Change { key: span.start, ..Default::default() }];
            Box::pin(
                async move { Ok(wire::ScanResponse { changes, next: next.unwrap_or_default() }) },
            )
        };
        while let Some(changes) = scans.next(&scan).now_or_never().unwrap().unwrap() {
            keys.extend(changes.iter().map(|change| change.key[0]));
            let in_flight = started.get() - keys.len();
            assert!(
                in_flight == PAGES_MAX || (keys.len() > 60 && in_flight < PAGES_MAX),
                "{in_flight}"
            );
        }
        keys.sort_unstable();
        assert_eq!(keys, (0..200).filter(|key| key % 5 < 2).collect::<Vec<u8>>());
    }
}
