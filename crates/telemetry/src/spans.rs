//! Turns a finished request into spans.

use std::time::{Duration, UNIX_EPOCH};

use cribwork_kv::trace::RequestTrace;
use cribwork_types::SplitMix64;
use opentelemetry::trace::{
    SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState,
};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};

/// The request's span, then a child for each stage that took time. Only the total of each stage is known, so the
/// children are laid end to end.
pub(crate) fn spans_of(request: &RequestTrace, ids: &mut SplitMix64) -> Vec<SpanData> {
    let trace_id = TraceId::from(match request.parent {
        Some(parent) => parent.trace_id,
        None => (u128::from(ids.next_u64()) << 64) | u128::from(ids.next_u64()),
    });
    let mut span = |name: &'static str, parent_span_id: SpanId, start: Duration, took: Duration| {
        let (id, state) = (SpanId::from(ids.next_u64().max(1)), TraceState::default());
        SpanData {
            span_context: SpanContext::new(trace_id, id, TraceFlags::SAMPLED, false, state),
            parent_span_id,
            parent_span_is_remote: false,
            span_kind: SpanKind::Internal,
            name: name.into(),
            start_time: UNIX_EPOCH + start,
            end_time: UNIX_EPOCH + start + took,
            attributes: Vec::new(),
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links: SpanLinks::default(),
            status: Status::Unset,
            instrumentation_scope: InstrumentationScope::builder("cribwork").build(),
        }
    };
    let mut start = Duration::from_millis(request.ended_unix_ms).saturating_sub(request.took);
    let parent = request.parent.map_or(SpanId::INVALID, |parent| SpanId::from(parent.span_id));
    let root = SpanData {
        parent_span_is_remote: request.parent.is_some(),
        span_kind: SpanKind::Server,
        attributes: attributes(request),
        status: match request.outcome {
            RequestTrace::OK => Status::Unset,
            error => Status::error(error),
        },
        ..span(request.call, parent, start, request.took)
    };
    let root_id = root.span_context.span_id();
    let mut spans = vec![root];
    for (stage, took) in request.stages.iter().filter(|(_, took)| !took.is_zero()) {
        spans.push(span(stage.name(), root_id, start, took));
        start += took;
    }
    spans
}

/// Ids and timestamps are strings, because viewers in a browser round 64-bit numbers.
fn attributes(request: &RequestTrace) -> Vec<KeyValue> {
    let mut attributes = vec![
        KeyValue::new("cribwork.store", request.store.get().to_string()),
        KeyValue::new("cribwork.range", request.range.get().to_string()),
        KeyValue::new("cribwork.outcome", request.outcome),
        KeyValue::new("cribwork.slow", request.is_slow),
    ];
    let start_ts = request.start_ts.map(|ts| ts.get().to_string());
    attributes.extend(start_ts.map(|ts| KeyValue::new("cribwork.start_ts", ts)));
    attributes.extend(request.namespace.clone().map(|it| KeyValue::new("cribwork.namespace", it)));
    attributes.extend(request.user.clone().map(|user| KeyValue::new("user.name", user)));
    attributes
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use cribwork_kv::trace::{Stage, TraceParent};
    use cribwork_types::Timestamp;

    use super::*;

    fn commit() -> RequestTrace {
        let mut request = RequestTrace::default();
        request.stages.record(Stage::Replication, Duration::from_millis(70));
        request.stages.record(Stage::Latches, Duration::from_millis(30));
        (request.call, request.outcome) = ("kv_commit", RequestTrace::OK);
        (request.ended_unix_ms, request.took) = (1000, request.stages.total());
        request
    }

    #[test]
    fn the_stages_fill_the_span_of_the_request() {
        let spans = spans_of(&commit(), &mut SplitMix64::new(1));
        let ms = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap().as_millis();
        let found: Vec<_> = spans
            .iter()
            .map(|span| (&*span.name, span.parent_span_id, ms(span.start_time), ms(span.end_time)))
            .collect();
        let root = spans[0].span_context.span_id();
        let expected = [
            ("kv_commit", SpanId::INVALID, 900, 1000),
            ("latches", root, 900, 930),
            ("replication", root, 930, 1000),
        ];
        assert_eq!(found, expected);
        assert_eq!(spans[0].status, Status::Unset);
    }

    #[test]
    fn a_span_has_the_parent_user_and_outcome_of_its_request() {
        let mut request = commit();
        request.parent = Some(TraceParent { trace_id: 7, span_id: 8, is_sampled: false });
        (request.user, request.start_ts) = (Some("app".to_owned()), Some(Timestamp(9)));
        request.outcome = "locked";
        let spans = spans_of(&request, &mut SplitMix64::new(1));
        assert!(spans.iter().all(|span| span.span_context.trace_id() == TraceId::from(7_u128)));
        assert_eq!(spans[0].parent_span_id, SpanId::from(8_u64));
        assert_eq!(spans[0].status, Status::error("locked"));
        for (key, value) in [("user.name", "app"), ("cribwork.start_ts", "9")] {
            assert!(spans[0].attributes.contains(&KeyValue::new(key, value)), "{key}");
        }
    }
}
