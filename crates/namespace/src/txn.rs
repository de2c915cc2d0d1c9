//! Transactions. All comparisons, also nested ones, see the state before the request.

use std::cmp::Ordering;

use bytes::Bytes;
use cribwork_proto::etcd::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use cribwork_proto::etcd::etcdserverpb::request_op::Request as Op;
use cribwork_proto::etcd::etcdserverpb::response_op::Response;
use cribwork_proto::etcd::etcdserverpb::{
    Compare, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use cribwork_types::mutant;

use crate::draft::{Draft, Inputs, Stop};
use crate::limits::{PAIR_OVERHEAD_BYTES, READ_COST_MAX};
use crate::{Failure, FailureKind, Version};

/// The branch that a transaction takes, with the plans of the transactions in it.
struct Plan {
    succeeded: bool,
    nested: Vec<Plan>,
}

fn branch(txn: &TxnRequest, succeeded: bool) -> impl Iterator<Item = &Op> {
    let ops = if succeeded { &txn.success } else { &txn.failure };
    ops.iter().filter_map(|op| op.request.as_ref())
}

/// True if `test` holds for an operation of any branch, at any depth.
pub(crate) fn any_operation(txn: &TxnRequest, test: fn(&Op) -> bool) -> bool {
    branch(txn, true).chain(branch(txn, false)).any(|op| match op {
        Op::RequestTxn(inner) => any_operation(inner, test),
        op => test(op),
    })
}

/// Passes every `key` and `range_end` of a transaction to `visit`, with true for those that it may write.
///
/// # Errors
/// The first error of `visit`.
pub fn visit_keys<E>(
    txn: &TxnRequest,
    visit: &mut impl FnMut(&Bytes, &Bytes, bool) -> Result<(), E>,
) -> Result<(), E> {
    txn.compare.iter().try_for_each(|it| visit(&it.key, &it.range_end, false))?;
    branch(txn, true).chain(branch(txn, false)).try_for_each(|op| match op {
        Op::RequestRange(it) => visit(&it.key, &it.range_end, false),
        Op::RequestPut(it) => visit(&it.key, &Bytes::new(), true),
        Op::RequestDeleteRange(it) => visit(&it.key, &it.range_end, true),
        Op::RequestTxn(inner) => visit_keys(inner, visit),
    })
}

impl Draft {
    pub(crate) fn txn(&mut self, txn: &TxnRequest, inputs: &Inputs) -> Result<TxnResponse, Stop> {
        let plan = self.plan(txn, inputs)?;
        let response = self.execute(txn, plan, inputs)?;
        self.has_changed |= mutant!("etcd-empty-revision") && !response.succeeded;
        Ok(TxnResponse { header: self.header(), ..response })
    }

    /// Runs before each comparison and operation, any of which may scan the whole index.
    fn check_read_cost(&self) -> Result<(), Failure> {
        if self.read_cost() - self.earlier_cost <= READ_COST_MAX {
            return Ok(());
        }
        let why = format!("a transaction scans at most {READ_COST_MAX} keys or KiB: divide it");
        Err(Failure::new(FailureKind::OverLimit, why))
    }

    /// Chooses the branches, and checks their operations before any of them runs.
    fn plan(&self, txn: &TxnRequest, inputs: &Inputs) -> Result<Plan, Stop> {
        let mut plan = Plan { succeeded: true, nested: Vec::new() };
        for compare in &txn.compare {
            self.check_read_cost()?;
            plan.succeeded = plan.succeeded && self.holds(compare, inputs)?;
        }
        for op in branch(txn, plan.succeeded) {
            match op {
                Op::RequestRange(it) if it.revision != 0 => self.check_revision(it.revision)?,
                Op::RequestPut(put) => self.check_put(put, inputs)?,
                Op::RequestTxn(inner) => plan.nested.push(self.plan(inner, inputs)?),
                Op::RequestRange(_) | Op::RequestDeleteRange(_) => {}
            }
        }
        Ok(plan)
    }

    fn execute(
        &mut self,
        txn: &TxnRequest,
        plan: Plan,
        inputs: &Inputs,
    ) -> Result<TxnResponse, Stop> {
        let (mut nested, mut responses) = (plan.nested.into_iter(), Vec::new());
        for op in branch(txn, plan.succeeded) {
            self.check_read_cost()?;
            self.index_writes()?;
            let response = match op {
                Op::RequestRange(it) => Response::ResponseRange(self.range(it, None, inputs)?),
                Op::RequestPut(it) => Response::ResponsePut(self.put(it, inputs)?),
                Op::RequestDeleteRange(it) => Response::ResponseDeleteRange(self.delete(it)?),
                Op::RequestTxn(inner) => {
                    let plan = nested.next().ok_or(FailureKind::KeyNotFound)?;
                    Response::ResponseTxn(self.execute(inner, plan, inputs)?)
                }
            };
            responses.push(ResponseOp { response: Some(response) });
        }
        // As in etcd, the header of a nested transaction is empty.
        let header = Some(ResponseHeader::default());
        Ok(TxnResponse { header, succeeded: plan.succeeded, responses })
    }

    /// True if all keys pass. Without any key, zeros are compared, and a comparison of values fails.
    fn holds(&self, compare: &Compare, inputs: &Inputs) -> Result<bool, Stop> {
        let named = (&compare.key, &compare.range_end);
        if compare.target == CompareTarget::Value as i32 {
            let mut found = Vec::new();
            self.each_named(named, self.revision(), |_, version| {
                found.push((Bytes::new(), version));
                self.check_reply_size(found.len() * PAIR_OVERHEAD_BYTES).map(|()| true)
            })?;
            let operand = match &compare.target_union {
                Some(TargetUnion::Value(value)) => &value[..],
                _ => &[],
            };
            let values = self.values(&found, inputs)?;
            let passes = |value: &Bytes| accepts(compare, value[..].cmp(operand));
            return Ok(!values.is_empty() && values.iter().all(passes));
        }
        let mut verdict = None;
        self.each_named(named, self.revision(), |_, version| {
            Ok(*verdict.insert(accepts(compare, order(compare, &version))))
        })?;
        Ok(verdict.unwrap_or_else(|| accepts(compare, order(compare, &Version::default()))))
    }
}

/// Compares a number of `version`. An operand for another target counts as 0.
fn order(compare: &Compare, version: &Version) -> Ordering {
    use {CompareTarget as Target, TargetUnion as Operand};
    let Ok(target) = Target::try_from(compare.target) else { return Ordering::Equal };
    let operand = match (target, &compare.target_union) {
        (Target::Version, Some(Operand::Version(operand)))
        | (Target::Create, Some(Operand::CreateRevision(operand)))
        | (Target::Mod, Some(Operand::ModRevision(operand)))
        | (Target::Lease, Some(Operand::Lease(operand))) => *operand,
        _ => 0,
    };
    let number = match target {
        Target::Version => version.version,
        Target::Create => version.create_revision,
        Target::Mod => version.mod_revision,
        Target::Lease | Target::Value => version.lease,
    };
    number.cmp(&operand)
}

fn accepts(compare: &Compare, order: Ordering) -> bool {
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        Err(_) => true,
    }
}
