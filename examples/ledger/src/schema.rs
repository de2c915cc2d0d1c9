//! The ledger's keys, values and errors.

use cribwork_client::ClientError;
use cribwork_client::tuple::{PackError, Subspace, pack, unpack};

/// name -> balance
pub(crate) fn balances() -> Subspace {
    Subspace::from(("ledger", "balances"))
}

/// (balance, name) -> nothing. The secondary index.
pub(crate) fn by_balance() -> Subspace {
    Subspace::from(("ledger", "by_balance"))
}

/// request id -> transfer
pub(crate) fn transfers() -> Subspace {
    Subspace::from(("ledger", "transfers"))
}

/// (name, commit timestamp, request id) -> amount. The feed consumer writes these.
pub(crate) fn statements() -> Subspace {
    Subspace::from(("ledger", "statements"))
}

#[derive(PartialEq, serde::Deserialize)]
pub(crate) struct Transfer {
    from: String,
    to: String,
    amount: u32,
}

impl Transfer {
    pub(crate) fn encode(&self) -> Vec<u8> {
        pack(&(&self.from, &self.to, self.amount))
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, PackError> {
        unpack(value).map(|(from, to, amount)| Self { from, to, amount })
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.amount > 0 && self.from != self.to
    }

    /// The two accounts, and the change of each balance.
    pub(crate) fn entries(&self) -> [(&str, i64); 2] {
        [(&self.from, -i64::from(self.amount)), (&self.to, i64::from(self.amount))]
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("there is no account {0:?}")]
    NoAccount(String),
    #[error("the balance is only {0}")]
    Overdraft(i64),
    #[error("a transfer needs two accounts and an amount above zero")]
    InvalidTransfer,
    #[error("this id belongs to another transfer")]
    IdReused,
    #[error("audit failed: {0}")]
    Audit(&'static str),
    #[error("damaged row: {0}")]
    Damaged(#[from] PackError),
    #[error(transparent)]
    Database(#[from] ClientError),
}
