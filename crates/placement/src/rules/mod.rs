//! Placement rules, and which of them applies to a range (docs/decisions/0086).
//!
//! * `rule`: one rule, and whether stores can and do meet it.
//! * `text`: its text form.

mod rule;
#[cfg(test)]
mod tests;
mod text;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use cribwork_types::{KeyRange, RangeDescriptor, RangeId, key, mutant};

use rule::Keys;
pub(crate) use rule::Quota;
pub use rule::Rule;

/// Maximum number of rules. They are stored in one row, with the settings.
const RULES_MAX: usize = 128;
/// The encoding of a key starts with this many of the key's bytes.
const UNENCODED_BYTES: usize = 8;

/// All rules of a cluster.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    rules: Vec<Rule>,
    default: Option<usize>,
    /// The rule that applies from each bound to the next.
    from: BTreeMap<Bytes, Option<usize>>,
}

impl Rules {
    /// Indexes `rules`.
    pub fn new(rules: Vec<Rule>) -> Self {
        let default = rules.iter().position(|rule| rule.keys == Keys::Default);
        let spans: Vec<Vec<KeyRange>> = rules.iter().map(|rule| spans(&rule.keys)).collect();
        let applying = |bound: &Bytes| {
            let covers = |at: &usize| spans[*at].iter().any(|span| span.contains(bound));
            (0..rules.len()).filter(covers).max_by_key(|at| rules[*at].specificity()).or(default)
        };
        let bounds = spans.iter().flatten().flat_map(|span| [&span.start, &span.end]);
        let from = bounds.map(|bound| (bound.clone(), applying(bound))).collect();
        Self { rules, default, from }
    }

    /// The rules. [`Layout::rule`](crate::Layout::rule) is an index into them.
    pub fn all(&self) -> &[Rule] {
        &self.rules
    }

    /// Why `new` cannot join these rules, or replace the one of its name, if it cannot.
    pub fn conflict(&self, new: &Rule) -> Option<String> {
        let others = || self.rules.iter().filter(|rule| rule.name != new.name);
        if let Some(other) = others().find(|rule| rule.keys == new.keys) {
            return Some(format!("rule {} is for the same keys", other.name));
        }
        (others().count() >= RULES_MAX).then(|| format!("at most {RULES_MAX} rules are allowed"))
    }

    /// The ascending bounds at which ranges must be split. An etcd namespace splits its own ranges off.
    pub fn bounds(&self) -> impl Iterator<Item = &Bytes> {
        self.from.range(..key::top_bound()).map(|(bound, _)| bound)
    }

    /// Why the ranges that meet at `bound` are never merged, if a rule begins or ends there.
    pub fn merge_blocker(&self, bound: &[u8]) -> Option<&'static str> {
        (self.from.contains_key(bound) && !mutant!("merge-across-rules"))
            .then_some("a placement rule begins or ends between them")
    }

    /// The index of a range's rule. Until a range is split, it follows that of its rules which has the most voters.
    pub(crate) fn index_of(&self, range: &RangeDescriptor) -> Option<usize> {
        if self.from.is_empty() || range.id == RangeId::PLACEMENT {
            return self.default;
        }
        let (start, top) = (&range.span.start[..], key::top_bound());
        let before = self.from.range::<[u8], _>((Unbounded, Included(start))).next_back();
        let first = before.map_or(self.default, |(_, rule)| *rule);
        let later = self.from.range::<[u8], _>((Excluded(start), Unbounded));
        let inside = later.take_while(|(bound, _)| **bound < top && range.span.contains(bound));
        let rank = |rule: &Option<usize>| {
            rule.map(|at| (Reverse(self.rules[at].voter_count), self.rules[at].specificity()))
        };
        // Keys without a rule rank first: their range has followed no rule so far, and loses nothing.
        inside.map(|(_, rule)| *rule).chain([first]).min_by_key(rank).flatten()
    }

    /// The rule of a range, or of the placement group.
    pub fn of(&self, range: &RangeDescriptor) -> Option<&Rule> {
        self.index_of(range).map(|at| &self.rules[at])
    }

    /// How many voters a range should have. No rule takes it below the replication factor.
    pub fn voters_wanted(&self, range: &RangeDescriptor, factor: usize) -> usize {
        match self.of(range) {
            Some(rule) if rule.voter_count > factor || mutant!("rule-below-factor") => {
                rule.voter_count
            }
            _ => factor,
        }
    }
}

/// The lowest key above all keys that start with `prefix`, if there is one.
fn successor(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != 0xFF)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat())
}

/// The keys as intervals between range bounds.
fn spans(keys: &Keys) -> Vec<KeyRange> {
    let span = |prefix: &[u8], bound: fn(&[u8]) -> Bytes| KeyRange {
        start: bound(prefix),
        end: successor(prefix).map_or_else(key::top_bound, |end| bound(&end)),
    };
    match keys {
        Keys::Default => Vec::new(),
        Keys::Namespace(name) => vec![span(name.prefix(), Bytes::copy_from_slice)],
        // Raw and transactional keys with such a prefix lie among each other.
        Keys::Prefix(it) if it.len() <= UNENCODED_BYTES => vec![span(it, key::raw_split_bound)],
        Keys::Prefix(it) => {
            vec![span(it, key::raw_split_bound), span(it, |plain| key::encode(plain).into())]
        }
    }
}
