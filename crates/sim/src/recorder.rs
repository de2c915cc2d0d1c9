//! Records the history for the checkers, and the trace hash.

use std::sync::Arc;
use std::time::Duration;

use cribwork_checker::{History, Op, Operation, Outcome};
use parking_lot::Mutex;

/// FNV-1a (Fowler, Noll, Vo) over all recorded events. Identical runs have the same hash.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Trace(u64);

impl Default for Trace {
    fn default() -> Self {
        Self(0xCBF2_9CE4_8422_2325)
    }
}

impl Trace {
    pub(crate) fn note(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3);
        }
    }

    pub(crate) fn hash(self) -> u64 {
        self.0
    }
}

#[derive(Default)]
struct State {
    history: History,
    trace: Trace,
    /// Recording errors, which indicate a bug in the simulator itself.
    errors: Vec<String>,
}

/// Shared by all clients and the simulator.
#[derive(Clone, Default)]
pub(crate) struct Recorder(Arc<Mutex<State>>);

/// Simulated time, from within a host.
pub(crate) fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

/// An operation in flight.
pub(crate) struct Invocation {
    process: u64,
    invoke: u64,
    is_final: bool,
}

impl Invocation {
    pub(crate) fn new(process: u64, is_final: bool) -> Self {
        Self { process, invoke: now().as_nanos() as u64, is_final }
    }
}

impl Recorder {
    /// Records a completed operation.
    pub(crate) fn ended(&self, begun: Invocation, outcome: Outcome, op: Op) {
        let Invocation { process, invoke, is_final } = begun;
        let complete = Some(now().as_nanos() as u64);
        self.push(Operation { process, invoke, complete, outcome, is_final, op });
    }

    /// Records an observation made by the simulator itself.
    pub(crate) fn observed(&self, at: Duration, process: u64, op: Op) {
        let at = at.as_nanos() as u64;
        let outcome = Outcome::Ok;
        let (invoke, complete) = (at, Some(at));
        self.push(Operation { process, invoke, complete, outcome, is_final: false, op });
    }

    fn push(&self, operation: Operation) {
        let mut state = self.0.lock();
        match serde_json::to_vec(&operation) {
            Ok(text) => state.trace.note(&text),
            Err(error) => state.errors.push(error.to_string()),
        }
        if let Err(error) = state.history.push(operation) {
            state.errors.push(error.to_string());
        }
    }

    /// Adds an event to the trace hash only.
    pub(crate) fn note(&self, what: &str) {
        self.0.lock().trace.note(what.as_bytes());
    }

    /// Operations so far.
    pub(crate) fn len(&self) -> usize {
        self.0.lock().history.len()
    }

    /// Takes the history, the trace and the recording errors.
    pub(crate) fn take(&self) -> (History, Trace, Vec<String>) {
        let state = std::mem::take(&mut *self.0.lock());
        (state.history, state.trace, state.errors)
    }
}
