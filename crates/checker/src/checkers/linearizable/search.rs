//! The search for a linearization of the calls of one key.
//!
//! The search is depth-first. A *witness* is an order that respects real time and register semantics. Four rules prune
//! the search. Each is sound: if a witness exists, the pruned search still visits one.
//!
//! 1. A call may come next only if no unplaced call completed before it began. Sorted by invocation, these calls are a
//!    prefix of the remaining ones, up to the earliest completion.
//! 2. A read-only call that may come next and fits the value is placed at once, without alternatives. Moving it to the
//!    front keeps it valid and affects no later call.
//! 3. An optional call is placed only where it changes the value and another call needs the new one ([`Wanted`]). If a
//!    blind write follows it, the order without it is a witness too. So the next call depends on the value, and is
//!    either required or another such optional call. Of several with the same effect only the earliest is tried,
//!    because it can replace the others.
//! 4. Each combination of placed calls and register value is visited once (Lowe's memoization).

use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasherDefault, DefaultHasher};

use super::calls::{ABSENT, Call, Calls, Effect, Value};

/// How a search ended.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SearchResult {
    /// An order was found.
    Linearized,
    /// No valid order exists.
    Stuck {
        /// Most required calls that any attempt placed.
        placed: usize,
        /// The value after them.
        state: Value,
        /// Indexes of the required calls that were candidates, none of which could come next.
        waiting: Vec<usize>,
    },
    /// The step budget is exhausted.
    Exhausted,
}

/// Searches for a linearization. Each attempt to place a call is one step.
pub(super) fn search(calls: &Calls<'_>, steps_max: u64) -> SearchResult {
    Search::new(calls).run(steps_max)
}

/// A call by its position among the required or the optional ones.
#[derive(Clone, Copy, Debug)]
enum Place {
    Required(usize),
    Optional(usize),
}

/// A branch point in the search, with its remaining choices.
struct Fork {
    choices: Vec<Place>,
    /// Length of the trail when the point was reached.
    trail: usize,
    state: Value,
    lowest: usize,
}

/// The values that the candidate calls depend on.
#[derive(Debug, Default)]
struct Wanted {
    values: BTreeSet<Value>,
    /// For each of these, a call needs any other value.
    others: BTreeSet<Value>,
    /// The values that silent swaps expect.
    silent: BTreeSet<Value>,
}

impl Wanted {
    fn by_required(&mut self, effect: Effect) {
        match effect {
            Effect::Read(value) | Effect::Swap(value, _) => {
                self.values.insert(value);
            }
            Effect::ReadOther(value) => {
                self.others.insert(value);
            }
            // It fits every value. Where it has no effect, it also fits before the optional call.
            Effect::Either(value, _) => {
                self.values.insert(value);
                self.silent.insert(value);
            }
            Effect::Write(_) => {}
        }
    }

    /// An optional swap needs its expected value only if the value that it writes is needed in turn.
    fn by_swaps(&mut self, mut swaps: Vec<Effect>) {
        loop {
            let before = self.values.len();
            swaps.retain(|swap| match *swap {
                Effect::Swap(expected, value) if self.has(value) => {
                    self.values.insert(expected);
                    false
                }
                Effect::Swap(..) => true,
                _ => false,
            });
            if self.values.len() == before {
                return;
            }
        }
    }

    fn has(&self, value: Value) -> bool {
        self.values.contains(&value)
            || self.others.len() > 1
            || self.others.iter().any(|other| *other != value)
    }

    /// Whether an optional call is worth placing at `state`.
    fn wants(&self, effect: Effect, state: Value) -> bool {
        // A swap can take the value before a silent swap does, so the silent one cannot simply go first.
        let competes = !effect.is_blind() && self.silent.contains(&state);
        effect.apply(state).is_some_and(|after| after != state && (competes || self.has(after)))
    }
}

/// The search state: the length of the fully placed prefix, the required calls placed beyond it, the optional calls
/// placed, and the value.
type Seen = (usize, Vec<usize>, Vec<u64>, Value);

/// Only membership is tested, so the set's order has no effect. The hasher has no random key.
type Visited = HashSet<Seen, BuildHasherDefault<DefaultHasher>>;

struct Search<'a> {
    required: &'a [Call],
    optional: &'a [Call],
    placed: Vec<bool>,
    /// Bit `i` is set if `optional[i]` is placed.
    taken: Vec<u64>,
    /// All required calls before this one are placed.
    lowest: usize,
    /// Required calls placed.
    count: usize,
    state: Value,
    trail: Vec<Place>,
    visited: Visited,
    /// The best attempt so far: the number of calls placed, the value, and the candidates.
    best: (usize, Value, Vec<usize>),
}

impl<'a> Search<'a> {
    fn new(calls: &'a Calls<'_>) -> Self {
        Self {
            required: &calls.required,
            optional: &calls.optional,
            placed: vec![false; calls.required.len()],
            taken: vec![0; calls.optional.len().div_ceil(64)],
            lowest: 0,
            count: 0,
            state: ABSENT,
            trail: Vec::new(),
            visited: Visited::default(),
            best: (0, ABSENT, Vec::new()),
        }
    }

    fn run(mut self, steps_max: u64) -> SearchResult {
        let mut steps = 0;
        let mut forks = vec![self.fork()];
        while self.count < self.required.len() {
            let Some(fork) = forks.last_mut() else {
                let (placed, state, waiting) = self.best;
                return SearchResult::Stuck { placed, state, waiting };
            };
            let (trail, state, lowest) = (fork.trail, fork.state, fork.lowest);
            let choice = fork.choices.pop();
            self.undo(trail, state, lowest);
            match choice {
                None => {
                    forks.pop();
                }
                Some(choice) => {
                    steps += 1;
                    if steps > steps_max {
                        return SearchResult::Exhausted;
                    }
                    self.place(choice);
                    let next = self.fork();
                    forks.push(next);
                }
            }
        }
        SearchResult::Linearized
    }

    /// Places the read-only calls that fit, and returns the remaining choices.
    fn fork(&mut self) -> Fork {
        let candidates = self.read();
        if self.count > self.best.0 || self.best.2.is_empty() {
            let waiting = candidates.iter().map(|&at| self.required[at].index).collect();
            self.best = (self.count, self.state, waiting);
        }
        let choices = if self.memoize() { self.choices(&candidates) } else { Vec::new() };
        Fork { choices, trail: self.trail.len(), state: self.state, lowest: self.lowest }
    }

    /// Places every read that fits, and returns which required calls may come next then.
    fn read(&mut self) -> Vec<usize> {
        loop {
            let candidates = self.candidates();
            let fits = |&&at: &&usize| {
                let effect = self.required[at].effect;
                effect.only_reads() && effect.apply(self.state).is_some()
            };
            match candidates.iter().find(fits) {
                Some(&at) => self.place(Place::Required(at)),
                None => return candidates,
            }
        }
    }

    /// Required calls that may come next, by invocation.
    fn candidates(&self) -> Vec<usize> {
        let mut earliest_end = u64::MAX;
        let mut candidates = Vec::new();
        for at in self.lowest..self.required.len() {
            let call = &self.required[at];
            if call.invoke > earliest_end {
                break;
            }
            if !self.placed[at] {
                earliest_end = earliest_end.min(call.complete);
                candidates.push(at);
            }
        }
        candidates
    }

    /// The calls that may come next and fit. They are tried from the end: first required calls by completion time, then
    /// optional calls.
    fn choices(&self, candidates: &[usize]) -> Vec<Place> {
        let mut choices = self.optional_choices(candidates);
        let mut fitting: Vec<usize> = candidates
            .iter()
            .copied()
            .filter(|&at| self.required[at].effect.apply(self.state).is_some())
            .collect();
        fitting.sort_by_key(|&at| std::cmp::Reverse(self.required[at].complete));
        choices.extend(fitting.into_iter().map(Place::Required));
        choices
    }

    fn optional_choices(&self, candidates: &[usize]) -> Vec<Place> {
        let ends = candidates.iter().map(|&at| self.required[at].complete);
        let earliest_end = ends.min().unwrap_or(u64::MAX);
        let open = self.optional.partition_point(|call| call.invoke <= earliest_end);
        let free: Vec<usize> = (0..open).filter(|&at| !self.is_taken(at)).collect();
        if free.is_empty() {
            return Vec::new();
        }
        let mut wanted = Wanted::default();
        candidates.iter().for_each(|&at| wanted.by_required(self.required[at].effect));
        wanted.by_swaps(free.iter().map(|&at| self.optional[at].effect).collect());
        let mut effects = BTreeSet::new();
        let mut choices = Vec::new();
        for &at in &free {
            let effect = self.optional[at].effect;
            if wanted.wants(effect, self.state) && effects.insert(effect) {
                choices.push(Place::Optional(at));
            }
        }
        choices
    }

    fn is_taken(&self, at: usize) -> bool {
        self.taken[at / 64] & (1 << (at % 64)) != 0
    }

    fn place(&mut self, place: Place) {
        let call = match place {
            Place::Required(at) => {
                self.placed[at] = true;
                self.count += 1;
                while self.placed.get(self.lowest) == Some(&true) {
                    self.lowest += 1;
                }
                &self.required[at]
            }
            Place::Optional(at) => {
                self.taken[at / 64] |= 1 << (at % 64);
                &self.optional[at]
            }
        };
        self.state = call.effect.apply(self.state).unwrap_or(self.state);
        self.trail.push(place);
    }

    /// Backtracks until the trail has `length` entries.
    fn undo(&mut self, length: usize, state: Value, lowest: usize) {
        for place in self.trail.drain(length..) {
            match place {
                Place::Required(at) => {
                    self.placed[at] = false;
                    self.count -= 1;
                }
                Place::Optional(at) => self.taken[at / 64] &= !(1 << (at % 64)),
            }
        }
        self.state = state;
        self.lowest = lowest;
    }

    /// Memoizes the search state. Returns whether it is new.
    fn memoize(&mut self) -> bool {
        let placed = (self.lowest..self.placed.len()).filter(|&at| self.placed[at]);
        let beyond: Vec<usize> = placed.take(self.count - self.lowest).collect();
        self.visited.insert((self.lowest, beyond, self.taken.clone(), self.state))
    }
}
