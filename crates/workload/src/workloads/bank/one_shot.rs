//! A transfer as a one-shot transaction. The worker reads nothing, so a condition protects the payer from an overdraft.

use std::sync::Arc;

use cribwork_client::bulk::Retry;
use cribwork_client::{Client, ClientError, OneShot};
use cribwork_types::Runtime;

use super::ledger::{AttemptId, Ledger, Transfer, parse_balance, receipt_value};
use crate::WorkloadError;
use crate::options::OPERATION_TIMEOUT;

/// The cluster's response to a transfer, with the payer's balance that it reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Response {
    /// The transfer committed, and left this balance.
    Paid(Option<i64>),
    /// The transfer changed nothing, because the payer had only this balance.
    Declined(Option<i64>),
}

impl Response {
    /// True if the reported balance justifies the outcome of a transfer of `amount`.
    pub(super) fn is_justified(self, amount: i64) -> bool {
        match self {
            Response::Paid(balance) => balance.is_some_and(|balance| balance >= 0),
            Response::Declined(balance) => balance.is_some_and(|it| (0..amount).contains(&it)),
        }
    }
}

/// Sends one attempt, which writes a receipt if it has an id.
pub(super) async fn send(
    client: &Client,
    ledger: &Ledger,
    transfer: &Transfer,
    receipt: Option<AttemptId>,
) -> Result<Response, ClientError> {
    let payer = ledger.account_key(transfer.from);
    let mut request = OneShot::new()
        .expect_at_least(payer.clone(), transfer.amount)
        .add(payer.clone(), -transfer.amount)
        .add(ledger.account_key(transfer.to), transfer.amount);
    if let Some(id) = receipt {
        // No condition requires the receipt to be absent: it would hide a transfer that the cluster applies twice.
        request = request.put(ledger.receipt_key(transfer.from, id), receipt_value(transfer));
    }
    Ok(match client.apply(&request).await? {
        Ok(applied) => Response::Paid(applied.integer(&payer)),
        Err(unmet) => Response::Declined(unmet.found.value.as_deref().and_then(parse_balance)),
    })
}

/// Sends a transaction that changes no balance, so that an older cluster fails the setup and not every transfer.
///
/// # Errors
/// [`WorkloadError::Setup`].
pub(super) async fn check_support(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    ledger: &Ledger,
) -> Result<(), WorkloadError> {
    let request = OneShot::new().add(ledger.account_key(0), 0);
    let sent = Retry::until(&**runtime, runtime.now() + OPERATION_TIMEOUT)
        .run(|| client.apply(&request))
        .await;
    sent.map(drop).map_err(|source| WorkloadError::Setup { stage: "one-shot transaction", source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reported_balance_must_justify_the_outcome() {
        let balances = [None, Some(-1), Some(0), Some(49), Some(50)];
        let paid = balances.map(|it| Response::Paid(it).is_justified(50));
        assert_eq!(paid, [false, false, true, true, true]);
        let declined = balances.map(|it| Response::Declined(it).is_justified(50));
        assert_eq!(declined, [false, false, true, true, false]);
    }
}
