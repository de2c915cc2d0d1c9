//! One transfer as a PostgreSQL transaction, in two round trips: begin and read, write and commit.

use anyhow::Context;
use rand::{Rng, RngExt};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, Error, Row, Statement};

use crate::ledger::connect;

/// Most money that one transfer asks for.
const AMOUNT_MAX: i64 = 100;

/// What is to be moved between which accounts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    from: i32,
    to: i32,
    amount: i64,
}

impl Transfer {
    /// Between two different ones of all accounts.
    pub(crate) fn random(rng: &mut impl Rng, accounts: i32) -> Transfer {
        let from = rng.random_range(0..accounts);
        let other = rng.random_range(0..accounts - 1);
        let to = other + i32::from(other >= from);
        Transfer { from, to, amount: rng.random_range(1..=AMOUNT_MAX) }
    }
}

/// A connection with its prepared statements.
pub(crate) struct Teller {
    client: Client,
    select: Statement,
    update: Statement,
}

impl Teller {
    pub(crate) async fn connect(config: &Config) -> anyhow::Result<Teller> {
        let client = connect(config).await?;
        let select = "SELECT id, balance FROM cribwork_bank WHERE id IN ($1, $2)";
        let update = "UPDATE cribwork_bank SET balance = $2 WHERE id = $1";
        let (select, update) = (client.prepare(select).await?, client.prepare(update).await?);
        Ok(Teller { client, select, update })
    }

    /// Tries it once. After an error no transaction is open, and nothing has moved.
    pub(crate) async fn attempt(&self, wanted: Transfer) -> anyhow::Result<()> {
        let (from, to) = match self.begin(wanted).await {
            Ok(balances) => balances,
            Err(error) => {
                self.client.batch_execute("ROLLBACK").await?;
                return Err(error);
            }
        };
        // An empty account moves nothing, but its transaction counts like any other.
        let amount = wanted.amount.min(from).max(0);
        self.commit([(wanted.from, from - amount), (wanted.to, to + amount)]).await?;
        Ok(())
    }

    /// Begins and reads both balances.
    async fn begin(&self, wanted: Transfer) -> anyhow::Result<(i64, i64)> {
        let (begun, rows) = tokio::join!(
            biased;
            self.client.batch_execute("BEGIN ISOLATION LEVEL SERIALIZABLE"),
            self.read(wanted),
        );
        begun?;
        let rows = rows?;
        let balance = |id: i32| {
            let row = rows.iter().find(|row| row.get::<_, i32>(0) == id);
            row.map(|row| row.get(1)).with_context(|| format!("there is no account {id}"))
        };
        Ok((balance(wanted.from)?, balance(wanted.to)?))
    }

    /// Writes both balances and commits.
    async fn commit(&self, mut balances: [(i32, i64); 2]) -> Result<(), Error> {
        // All lock in one order: else two transfers could wait for each other until the server notices.
        balances.sort_unstable();
        let (first, second, committed) = tokio::join!(
            biased;
            self.write(balances[0]),
            self.write(balances[1]),
            self.client.batch_execute("COMMIT"),
        );
        // In this order: after a failed write, COMMIT rolls back and calls that a success.
        first.and(second).and(committed)
    }

    async fn read(&self, Transfer { from, to, .. }: Transfer) -> Result<Vec<Row>, Error> {
        self.client.query(&self.select, &[&from, &to]).await
    }

    async fn write(&self, (id, balance): (i32, i64)) -> Result<(), Error> {
        self.client.execute(&self.update, &[&id, &balance]).await.map(|_| ())
    }
}

/// Whether the error is a transaction conflict, so that a retry may succeed.
pub(crate) fn is_conflict(error: &anyhow::Error) -> bool {
    const CONFLICTS: [SqlState; 2] =
        [SqlState::T_R_SERIALIZATION_FAILURE, SqlState::T_R_DEADLOCK_DETECTED];
    let code = error.downcast_ref::<Error>().and_then(Error::code);
    code.is_some_and(|code| CONFLICTS.contains(code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_is_between_two_accounts() {
        let mut rng: rand::rngs::SmallRng = rand::make_rng();
        for accounts in [2, 3, 1000] {
            for _ in 0..1000 {
                let Transfer { from, to, amount } = Transfer::random(&mut rng, accounts);
                assert!(from != to && (0..accounts).contains(&from) && (0..accounts).contains(&to));
                assert!((1..=AMOUNT_MAX).contains(&amount));
            }
        }
    }
}
