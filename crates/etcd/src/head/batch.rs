//! Evaluates the jobs of one batch, in order, against one snapshot and the batch's own writes.

use std::collections::VecDeque;

use cribwork_engine::cache_only;
use cribwork_multiraft::ReadHandle;
use cribwork_namespace::{Answer, Draft, Failure, Request, Stop};
use cribwork_types::RuntimeExt;
use cribwork_types::namespace::Name;

use super::context::{Context, INLINE_ROWS_MAX};
use super::leases::Due;
use super::queue::{Job, Work};

/// A batch takes no further job once it writes this much.
const WRITTEN_BYTES: usize = 1 << 20;
/// Nor once it has this read cost, so that answers and expiries do not wait for a series of long scans.
const READ_COST: usize = 64 * 1024;

pub(super) struct Batch {
    pub(super) draft: Draft,
    /// The jobs that are not evaluated.
    pub(super) left: VecDeque<Job>,
    pub(super) results: Vec<(Job, Result<Answer, Stop>)>,
}

fn evaluate(draft: &mut Draft, work: &Work) -> Result<Answer, Stop> {
    match work {
        Work::Request(request, inputs, accounts) => {
            draft.check_accounts(*accounts)?;
            return draft.evaluate(request, inputs);
        }
        Work::Lease(Due::Expiry(id)) => draft.expire(*id)?,
        Work::Lease(Due::Checkpoint { id, left_ms }) => draft.checkpoint(*id, *left_ms)?,
        Work::ExpireHistory(history_ms) => draft.expire_history(*history_ms)?,
        Work::ExtendHolds => draft.extend_holds()?,
        Work::ShedHolds { is_disk_low } => draft.shed_holds(*is_disk_low)?,
        Work::Forget(rows, ended) => {
            draft.forget(rows, None)?;
            ended.iter().for_each(|purge| draft.end_purge(*purge));
        }
    }
    Ok(Answer::default())
}

impl Batch {
    /// Opens the namespace for a batch that is still empty.
    pub(super) async fn open(
        context: &Context,
        name: &Name,
        view: &ReadHandle,
    ) -> Result<Self, Failure> {
        let open = || Draft::open(name, view.snapshot.clone(), context.conditions(name, view));
        let mut draft = match cache_only(open) {
            Some(draft) => draft?,
            None => context.on_pool(name, view, Ok::<_, Failure>).await?,
        };
        if context.parts.has_maintenance() {
            draft.allow_packing();
        }
        Ok(Self { draft, left: VecDeque::new(), results: Vec::new() })
    }

    /// Evaluates jobs until none is left or the batch is full. After one that needs the disk or a long scan, it
    /// continues in the blocking pool.
    pub(super) async fn evaluate(mut self, context: &Context) -> Self {
        self.draft.limit_rows(INLINE_ROWS_MAX);
        if self.run(|draft, work| cache_only(|| evaluate(draft, work))) {
            return self;
        }
        self.draft.limit_rows(usize::MAX);
        let rest = move || {
            self.run(|draft, work| Some(evaluate(draft, work)));
            self
        };
        context.parts.runtime.blocking(rest).await
    }

    /// Returns false if `attempt` could not evaluate a job.
    fn run(&mut self, attempt: impl Fn(&mut Draft, &Work) -> Option<Result<Answer, Stop>>) -> bool {
        while let Some(job) = self.left.pop_front() {
            // A step of an import is alone in its batch. It is large, and its rows are not written in order with changes.
            let is_alone = matches!(job.work, Work::Request(Request::Import(_), ..));
            let must_be_first = is_alone || self.draft.read_cost() >= READ_COST;
            if self.draft.written_bytes() >= WRITTEN_BYTES
                || (must_be_first && !self.results.is_empty())
            {
                self.left.push_front(job);
                break;
            }
            self.draft.charge_to(job.allowance.budget());
            match attempt(&mut self.draft, &job.work) {
                None | Some(Err(Stop::TooLong)) => {
                    self.left.push_front(job);
                    return false;
                }
                Some(result) => self.results.push((job, result)),
            }
            if is_alone {
                break;
            }
        }
        true
    }
}
