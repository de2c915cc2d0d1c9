//! Where requests spend their time: the slow-request log, and the source of exported traces.
//!
//! * `stage`: the stages of a request. `stopwatch`: measures them.
//! * `record`: the description of a finished request.
//! * `slow_log`: log lines, and the ring of recent slow requests. `export`: sampling, and the exporter's queue.
//! * `tracer`: decides which requests are recorded.
//!
//! A request that is neither slow nor sampled takes no lock here and builds no record. Nothing here starts a task or a
//! timer, or draws a random number.

mod export;
mod record;
mod slow_log;
mod stage;
mod stopwatch;
mod tracer;

pub use self::export::TraceQueue;
pub(crate) use self::record::Begun;
pub use self::record::RequestTrace;
pub use self::slow_log::SlowRequest;
pub use self::stage::{Stage, StageTimes};
pub(crate) use self::stopwatch::note_applied;
#[doc(hidden)]
pub use self::stopwatch::{Stopwatch, Waiting};
pub use self::tracer::Tracer;
pub use crate::request::trace_parent::TraceParent;
