//! The entry point of every command that is not served inline. It passes the node's admission control.

use std::future::poll_fn;
use std::mem::take;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use cribwork_auth::Work;
use cribwork_proto::bounds::BoundsView;
use cribwork_proto::keyspace::{Scope, scope_of};
use cribwork_rpc::admission::{Lane, Permit, Refusal, Requester};
use cribwork_types::BoxFuture;
use cribwork_types::quirk::{Quirk, strikes};
use futures::FutureExt;
use tokio::sync::oneshot;

use crate::request::call::Call;
use crate::request::failure::{self, Failure};
use crate::request::keyspace::{confine, show};
use crate::request::kind::Kind;
use crate::request::origin::Origin;
use crate::request::response::KvResponse;
use crate::scheduler::Scheduler;
use crate::scheduler::authorization::{charge, conclude, work_of};
use crate::scheduler::command::Command;
use crate::scheduler::keyspaces::needs_no_list;
use crate::trace::{Begun, Stage, Stopwatch};

/// The lane in which `command` waits for admission.
pub(crate) fn lane_of<C: Call>(command: &C) -> Lane {
    match C::KIND {
        kind if work_of(kind) == Work::Ending => Lane::Ending,
        // Other transactions may be waiting for its locks.
        _ if command.holds_locks() => Lane::Point,
        Kind::Scan | Kind::ScanLock | Kind::RawScan | Kind::RawBatchScan | Kind::RawChecksum => {
            Lane::Scan
        }
        Kind::DeleteRange | Kind::RawDeleteRange | Kind::UnsafeDestroyRange | Kind::SplitRegion => {
            Lane::Point
        }
        kind if kind.is_read() => Lane::Point,
        _ => Lane::Write,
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
        origin.set_urgency(command.context(), started);
        // Open spans get their ends before the rights are checked. `run_in_scope` reports a failure.
        let is_v2 = scope_of(command.context()) == Scope::Keyspace;
        let prefix = if is_v2 { confine(&mut command).unwrap_or_default() } else { None };
        let (tenant, view) = (origin.tenant.clone(), BoundsView::of_context(command.context()));
        let begun = Begun::of(&command, &origin);
        let mut stopwatch = Stopwatch::new(&*self.runtime, &self.multi, begun.range);
        let authorized = tenant.as_ref().map_or(Ok(()), |tenant| {
            self.authorize(&command, tenant, started)
                .inspect(|()| charge(&command, tenant, started))
        });
        let admitted = match authorized {
            Ok(()) => {
                let admit = pin!(self.admit(&command, &origin.requester, started));
                let mut admit = Stage::Admission.wait(admit);
                poll_fn(|context| stopwatch.poll(Pin::new(&mut admit), context)).await
            }
            Err(failure) => Err(failure),
        };
        let mut outcome = match admitted {
            Ok(mut permit) => {
                let sender = C::KIND.is_read().then(|| origin.requester.sender.clone());
                let mut work = pin!(self.disk.host(self.start(command, origin, &mut permit)));
                let mut may_batch = C::KIND == Kind::OneShot;
                let outcome = poll_fn(|context| {
                    let polled = stopwatch.poll(work.as_mut(), context);
                    match stopwatch.stage() {
                        Some(Stage::LockWait) => permit.leave_window(),
                        Some(Stage::Latches) if take(&mut may_batch) => permit.join_batch(),
                        _ => {}
                    }
                    polled
                });
                outcome.await.inspect(|response| {
                    permit.finish();
                    if let Some(sender) = sender {
                        sender.count(0, response.weight());
                    }
                })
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

    /// The future that runs an admitted command, on this store or through others. Those admit it again, so it
    /// leaves this store's window.
    fn start<C: Command>(
        self: &Arc<Self>,
        mut command: C,
        origin: Origin,
        permit: &mut Permit,
    ) -> BoxFuture<Result<C::Response, Failure>> {
        if let Some(raw) = C::COVERING
            && let Some(range) = self.covering_range(&command, raw.reaches)
        {
            permit.leave_window();
            let may_redirect = !(raw.is_reverse)(&command);
            return match may_redirect.then(|| self.redirect(&range, &origin)).flatten() {
                Some(failure) => Box::pin(std::future::ready(Err(failure))),
                None => (raw.relay)(command, range, self.clone(), origin),
            };
        }
        let (scheduler, is_plain) = (self.clone(), needs_no_list(&mut command));
        match self.ignored_leader(command.context(), origin.dialect) {
            Some(leader) => {
                permit.leave_window();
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
        mut origin: Origin,
    ) -> Result<C::Response, Failure> {
        if !command.must_finish() {
            return self.serve(command, origin).await;
        }
        let (done, outcome) = oneshot::channel();
        let (scheduler, _presence) = (self.clone(), origin.requester.track_presence());
        let run = async move { drop(done.send(scheduler.serve(command, origin).await)) };
        self.runtime.spawn_request(Box::pin(run));
        let lost = |_| {
            Failure::Undetermined("the node is shutting down, or the command has failed".into())
        };
        outcome.await.map_err(lost).flatten()
    }

    /// Waits until `command` may start: for admission, and then for flow control.
    async fn admit<C: Call>(
        &self,
        command: &C,
        requester: &Requester,
        arrived: Duration,
    ) -> Result<Permit, Failure> {
        let (bytes, refused) = (command.weight(), |it: Refusal| self.busy(it.reason()));
        if strikes(Quirk::RefuseBusy) {
            return Err(refused(Refusal::Full));
        }
        let mut admit = pin!(self.admission.admit(requester, lane_of(command), bytes));
        let (permit, now) = match admit.as_mut().now_or_never() {
            Some(permit) => (permit, arrived),
            None => (admit.await, self.runtime.now()),
        };
        let permit = permit.map_err(refused)?;
        if self.pace(C::KIND, bytes, now).await? && requester.has_given_up(self.runtime.now()) {
            return Err(refused(Refusal::Expired));
        }
        Ok(permit)
    }

    /// A `server_is_busy` error with the configured backoff.
    pub(crate) fn busy(&self, reason: &str) -> Failure {
        failure::busy(reason, self.limits.busy_backoff_ms)
    }
}
