//! The table of accounts: made before the load, added up during and after it.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio_postgres::{Client, Config, NoTls};

/// What every account holds at first.
const OPENING_BALANCE: i64 = 1000;
/// Interval between checks of the total during the load.
const LOOK_PERIOD: Duration = Duration::from_millis(500);

/// Opens a connection; a task of its own moves the bytes.
pub(crate) async fn connect(config: &Config) -> anyhow::Result<Client> {
    let (client, connection) = config.connect(NoTls).await.context("cannot connect")?;
    tokio::spawn(async move {
        if let Err(error) = connection.await {
            eprintln!("pg-bank: a connection broke: {error}");
        }
    });
    Ok(client)
}

/// The accounts, over a connection that no transfer uses.
pub(crate) struct Ledger {
    client: Client,
    accounts: i32,
}

impl Ledger {
    /// Recreates the table.
    pub(crate) async fn open(config: &Config, accounts: i32) -> anyhow::Result<Ledger> {
        let client = connect(config).await?;
        // Half of each page stays free, so that a row's new version fits in the same page. Otherwise it would need an
        // index entry, which SERIALIZABLE treats as a conflict with readers of nearby rows.
        let opening = format!(
            "DROP TABLE IF EXISTS cribwork_bank;
             CREATE TABLE cribwork_bank (id int PRIMARY KEY, balance bigint NOT NULL)
                 WITH (fillfactor = 50);
             INSERT INTO cribwork_bank
                 SELECT id, {OPENING_BALANCE} FROM generate_series(0, {accounts} - 1) AS id;
             ANALYZE cribwork_bank"
        );
        client.batch_execute(&opening).await.context("cannot open the accounts")?;
        Ok(Ledger { client, accounts })
    }

    /// The initial sum of all balances, which must never change.
    pub(crate) fn total_expected(&self) -> i64 {
        i64::from(self.accounts) * OPENING_BALANCE
    }

    /// The sum of all balances now. One statement sees one snapshot; it is not serializable, for then
    /// every transfer would conflict with it.
    pub(crate) async fn total(&self) -> anyhow::Result<i64> {
        let sum = "SELECT sum(balance)::bigint FROM cribwork_bank";
        let row = self.client.query_one(sum, &[]).await.context("cannot read the total")?;
        Ok(row.try_get(0)?)
    }

    /// Polls the total, as often as Cribwork's bank workload does, until it is wrong.
    pub(crate) async fn watch(&self) -> anyhow::Result<Infallible> {
        loop {
            let (total, expected) = (self.total().await?, self.total_expected());
            ensure!(total == expected, "during the load the total was {total}, not {expected}");
            tokio::time::sleep(LOOK_PERIOD).await;
        }
    }
}
