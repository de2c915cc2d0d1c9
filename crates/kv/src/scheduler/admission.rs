//! Admission control: the entry point of every command that is not served inline.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use cribwork_proto::bounds::BoundsView;
use cribwork_proto::keyspace::{Scope, scope_of};
use cribwork_types::BoxFuture;
use cribwork_types::quirk::{Quirk, strikes};
use tokio::sync::oneshot;

use crate::request::failure::{self, Failure};
use crate::request::keyspace::{confine, show};
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::authorization::{charge, conclude};
use crate::scheduler::command::Command;
use crate::scheduler::keyspaces::needs_no_list;
use crate::trace::{Begun, Stage, Stopwatch};

/// The number of commands in flight, and the bytes of their requests.
#[derive(Default)]
pub(crate) struct InFlight {
    commands: AtomicUsize,
    bytes: AtomicUsize,
}

/// Counts one command as in flight until it is dropped.
pub(super) struct AdmissionPermit<'s> {
    in_flight: &'s InFlight,
    bytes: usize,
}

impl InFlight {
    /// Bytes of the requests in flight.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

impl<'s> AdmissionPermit<'s> {
    /// Counts a command of `bytes`, without checking the limits.
    pub(super) fn take(in_flight: &'s InFlight, bytes: usize) -> Self {
        in_flight.commands.fetch_add(1, Ordering::Relaxed);
        in_flight.bytes.fetch_add(bytes, Ordering::Relaxed);
        Self { in_flight, bytes }
    }
}

impl Drop for AdmissionPermit<'_> {
    fn drop(&mut self) {
        self.in_flight.commands.fetch_sub(1, Ordering::Relaxed);
        self.in_flight.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Scheduler {
    /// Admits one command and runs it.
    pub(crate) async fn serve<C: Command>(
        self: &Arc<Self>,
        mut command: C,
        mut origin: Origin,
    ) -> Result<C::Response, Failure> {
        let started = self.runtime.now();
        origin.set_scope(command.context());
        // Open spans get their ends before the rights are checked. `run_in_scope` reports a failure.
        let is_v2 = scope_of(command.context()) == Scope::Keyspace;
        let prefix = if is_v2 { confine(&mut command).unwrap_or_default() } else { None };
        let bytes = command.weight();
        let (tenant, view) = (origin.tenant.clone(), BoundsView::of_context(command.context()));
        let begun = Begun::of(&command, &origin);
        let mut stopwatch = Stopwatch::new(&*self.runtime, &self.multi, begun.range);
        let authorized = tenant.as_ref().map_or(Ok(()), |tenant| {
            self.authorize(&command, tenant, started)
                .inspect(|()| charge(&command, tenant, started))
        });
        let admitted = authorized.and_then(|()| self.check_in_flight());
        let mut outcome = match admitted.and_then(|()| self.pace(C::KIND, bytes, started)) {
            Ok(wait) => {
                let _permit = AdmissionPermit::take(&self.in_flight, bytes);
                if let Some(wait) = wait {
                    let mut pause = pin!(Stage::Admission.wait(self.runtime.sleep(wait)));
                    poll_fn(|context| stopwatch.poll(pause.as_mut(), context)).await;
                }
                let mut work = pin!(self.disk.host(self.start(command, origin)));
                poll_fn(|context| stopwatch.poll(work.as_mut(), context)).await
            }
            Err(failure) => Err(failure),
        };
        if let Err(failure) = &mut outcome {
            failure.show(view);
        }
        let took = self.runtime.now().saturating_sub(started);
        if let Some(tenant) = &tenant {
            conclude(&mut outcome, tenant, started + took);
        }
        if let Some(prefix) = prefix {
            show(&mut outcome, prefix);
        }
        self.metrics.observe(C::KIND, took, outcome.as_ref().err());
        if self.tracer.wants(started, took, begun.start_ts, begun.parent.as_deref()) {
            self.tracer.record(&begun, tenant.as_ref(), &mut outcome, took, stopwatch.waits());
        }
        outcome
    }

    /// The future that runs an admitted command, on this store or through others.
    fn start<C: Command>(
        self: &Arc<Self>,
        mut command: C,
        origin: Origin,
    ) -> BoxFuture<Result<C::Response, Failure>> {
        if let Some(raw) = C::COVERING
            && let Some(range) = self.covering_range(&command, raw.reaches)
        {
            let may_redirect = !(raw.is_reverse)(&command);
            return match may_redirect.then(|| self.redirect(&range, &origin)).flatten() {
                Some(failure) => Box::pin(std::future::ready(Err(failure))),
                None => (raw.relay)(command, range, self.clone(), origin),
            };
        }
        let (scheduler, is_plain) = (self.clone(), needs_no_list(&mut command));
        match self.ignored_leader(command.context(), origin.dialect) {
            Some(leader) => {
                Box::pin(async move { scheduler.serve_for(leader, command, &origin).await })
            }
            None if is_plain => Box::pin(async move { command.run(&scheduler, &origin).await }),
            None => Box::pin(async move { scheduler.run_in_scope(command, &origin).await }),
        }
    }

    /// As [`Scheduler::serve`], for a caller that may drop the future. A command that must finish runs in its own task.
    pub(crate) async fn serve_detached<C: Command>(
        self: &Arc<Self>,
        command: C,
        origin: Origin,
    ) -> Result<C::Response, Failure> {
        if !command.must_finish() {
            return self.serve(command, origin).await;
        }
        let (done, outcome) = oneshot::channel();
        let scheduler = self.clone();
        let run = async move { drop(done.send(scheduler.serve(command, origin).await)) };
        self.runtime.spawn_request(Box::pin(run));
        let lost = |_| {
            Failure::Undetermined("the node is shutting down, or the command has failed".into())
        };
        outcome.await.map_err(lost).flatten()
    }

    /// Checks that one more command may start. Its own size is ignored, because small commands would otherwise starve
    /// large ones.
    fn check_in_flight(&self) -> Result<(), Failure> {
        let (in_flight, limits) = (&self.in_flight, &self.limits);
        let count = in_flight.commands.load(Ordering::Relaxed);
        if count >= limits.commands_in_flight_max || strikes(Quirk::RefuseBusy) {
            return Err(self.busy("too many commands are in flight"));
        }
        match in_flight.bytes() >= limits.bytes_in_flight_max {
            true => Err(self.busy("the commands in flight hold too many bytes")),
            false => self.responses.check_overdraft(),
        }
    }

    /// A `server_is_busy` error with the configured backoff.
    pub(crate) fn busy(&self, reason: &str) -> Failure {
        failure::busy(reason, self.limits.busy_backoff_ms)
    }
}
