//! [`RangeSelector`]: finds one page of the ranges that match a query, and counts them. Pure.
//!
//! The placement leader runs it over its directory. The console runs it over what the nodes report if there is no
//! leader, or if the leader's build knows no queries.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cribwork_proto::cribwork::admin::{RangeCounts, RangeFilter, RangeQuery};
use cribwork_types::KeyRange;

/// What a query asks about one range.
#[doc(hidden)]
pub struct RangeFacts<'r, S> {
    /// Its id.
    pub id: u64,
    /// Its bounds.
    pub span: &'r KeyRange,
    /// As in `RangeInfo`.
    pub state: &'r str,
    /// Its approximate size.
    pub size_bytes: u64,
    /// The stores of its replicas.
    pub stores: S,
}

/// Takes all ranges in key order, and keeps a `T` for those that may be on the page.
#[doc(hidden)]
pub struct RangeSelector<'q, T> {
    query: &'q RangeQuery,
    limit: usize,
    /// Of the busiest ranges, by id.
    loads: &'q BTreeMap<u64, u64>,
    large_above: u64,
    counts: RangeCounts,
    /// In key order, the page. Otherwise all matches, each with the value by which they are ordered.
    kept: Vec<(u64, T)>,
}

impl<'q, T> RangeSelector<'q, T> {
    /// Starts a page of at most `limit` ranges.
    pub fn new(
        query: &'q RangeQuery,
        limit: usize,
        loads: &'q BTreeMap<u64, u64>,
        split_size: u64,
    ) -> Self {
        let (counts, kept) = Default::default();
        Self { query, limit, loads, large_above: split_size / 2, counts, kept }
    }

    /// Takes the next range.
    pub fn add(
        &mut self,
        range: RangeFacts<'_, impl Iterator<Item = u64>>,
        keep: impl FnOnce() -> T,
    ) {
        let RangeFacts { id, span, state, size_bytes, mut stores } = range;
        let (query, counts) = (self.query, &mut self.counts);
        let load = self.loads.get(&id).copied().unwrap_or(0);
        let (is_leaderless, is_lacking) = (state == "leaderless", state == "under_replicated");
        let (is_hot, is_large) = (load > 0, size_bytes > self.large_above);
        counts.all += 1;
        counts.leaderless += u64::from(is_leaderless);
        counts.under_replicated += u64::from(is_lacking);
        counts.hot += u64::from(is_hot);
        counts.large += u64::from(is_large);
        let (passes, order) = match query.filter() {
            RangeFilter::Unspecified => (true, None),
            RangeFilter::Leaderless => (is_leaderless, None),
            RangeFilter::UnderReplicated => (is_lacking, None),
            RangeFilter::Hot => (is_hot, Some(load)),
            RangeFilter::Large => (is_large, Some(size_bytes)),
        };
        if passes
            && query.key.as_ref().is_none_or(|key| span.contains(key))
            && query.store.is_none_or(|wanted| stores.any(|store| store == wanted))
        {
            if order.is_some() || (counts.matching >= query.offset && self.kept.len() < self.limit)
            {
                self.kept.push((order.unwrap_or(0), keep()));
            }
            counts.matching += 1;
        }
    }

    /// The page, and the counts.
    pub fn finish(mut self) -> (Vec<T>, RangeCounts) {
        let mut skipped = 0;
        if matches!(self.query.filter(), RangeFilter::Hot | RangeFilter::Large) {
            self.kept.sort_by_key(|(order, _)| Reverse(*order));
            skipped = usize::try_from(self.query.offset).unwrap_or(usize::MAX);
        }
        let page = self.kept.into_iter().skip(skipped).take(self.limit);
        (page.map(|(_, range)| range).collect(), self.counts)
    }
}
