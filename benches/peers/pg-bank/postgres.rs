//! The accounts in PostgreSQL. An interactive transfer takes two round trips: begin and read, then write and commit.

use anyhow::Context;
use cribwork_peers::bank::{Attempt, OPENING_BALANCE, Session, Transfer};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, Error, NoTls, Row, Statement};

/// The counterpart of each `--mode` of `cribwork workload bank`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Mode {
    /// A SERIALIZABLE transaction, which is retried after a conflict.
    Optimistic,
    /// A READ COMMITTED transaction that locks both rows in order, with FOR UPDATE.
    Pessimistic,
    /// One statement, without a read. A constraint declines an overdraft.
    OneShot,
}

const SET: &str = "UPDATE cribwork_bank SET balance = $2 WHERE id = $1";
/// Adds to both balances, and returns them.
const MOVE: &str = "UPDATE cribwork_bank
    SET balance = balance + CASE id WHEN $1 THEN -$3::bigint ELSE $3 END
    WHERE id IN ($1, $2) RETURNING balance";

async fn connect(config: &Config) -> anyhow::Result<Client> {
    let (client, connection) = config.connect(NoTls).await.context("cannot connect")?;
    tokio::spawn(async move {
        if let Err(error) = connection.await {
            eprintln!("pg-bank: a connection broke: {error}");
        }
    });
    Ok(client)
}

/// Recreates the table.
pub(crate) async fn create_accounts(
    config: &Config,
    mode: Mode,
    accounts: i32,
) -> anyhow::Result<()> {
    let check = if mode == Mode::OneShot { "CHECK (balance >= 0)" } else { "" };
    // Half of each page stays free, so that a row's new version fits in the same page. Otherwise it would need an
    // index entry, which SERIALIZABLE treats as a conflict with readers of nearby rows.
    let create = format!(
        "DROP TABLE IF EXISTS cribwork_bank;
         CREATE TABLE cribwork_bank (id int PRIMARY KEY, balance bigint NOT NULL {check})
             WITH (fillfactor = 50);
         INSERT INTO cribwork_bank
             SELECT id, {OPENING_BALANCE} FROM generate_series(0, {accounts} - 1) AS id;
         ANALYZE cribwork_bank"
    );
    connect(config).await?.batch_execute(&create).await.context("cannot create the accounts")
}

/// A connection with its prepared statements.
pub(crate) struct Connection {
    client: Client,
    mode: Mode,
    select: Statement,
    update: Statement,
}

impl Session for Connection {
    async fn attempt(&mut self, wanted: Transfer) -> anyhow::Result<Attempt> {
        let ended = match self.mode {
            Mode::Optimistic | Mode::Pessimistic => self.transfer(wanted).await,
            Mode::OneShot => self.move_amount(wanted).await.map_err(Into::into),
        };
        let Err(error) = ended else { return Ok(Attempt::Committed) };
        match error.downcast_ref::<Error>().and_then(Error::code) {
            Some(&SqlState::T_R_SERIALIZATION_FAILURE | &SqlState::T_R_DEADLOCK_DETECTED) => {
                Ok(Attempt::Conflict)
            }
            Some(&SqlState::CHECK_VIOLATION) => Ok(Attempt::Declined),
            _ => Err(error),
        }
    }

    /// One statement sees one snapshot. It is not serializable, because every transfer would then conflict with it.
    async fn total(&mut self) -> anyhow::Result<i64> {
        let sum = "SELECT sum(balance)::bigint FROM cribwork_bank";
        let row = self.client.query_one(sum, &[]).await.context("cannot read the total")?;
        Ok(row.try_get(0)?)
    }
}

impl Connection {
    pub(crate) async fn open(config: &Config, mode: Mode) -> anyhow::Result<Self> {
        let client = connect(config).await?;
        if mode != Mode::Optimistic {
            // Only an index scan visits rows in key order, so that one UPDATE of two rows cannot deadlock.
            // The server need not log declined transfers, or plan a statement twice.
            let settings = "SET enable_seqscan = off; SET enable_bitmapscan = off;
                SET log_min_messages = fatal; SET plan_cache_mode = force_generic_plan";
            client.batch_execute(settings).await?;
        }
        let lock = if mode == Mode::Pessimistic { "ORDER BY id FOR UPDATE" } else { "" };
        let select = format!("SELECT id, balance FROM cribwork_bank WHERE id IN ($1, $2) {lock}");
        let update = if mode == Mode::OneShot { MOVE } else { SET };
        let (select, update) = (client.prepare(&select).await?, client.prepare(update).await?);
        Ok(Self { client, mode, select, update })
    }

    /// After an error no transaction is open, and nothing has changed.
    async fn transfer(&self, wanted: Transfer) -> anyhow::Result<()> {
        let (from, to) = match self.begin(wanted).await {
            Ok((from, to)) => wanted.apply(from, to),
            Err(error) => {
                self.client.batch_execute("ROLLBACK").await?;
                return Err(error);
            }
        };
        Ok(self.commit([(wanted.from, from), (wanted.to, to)]).await?)
    }

    async fn move_amount(&self, Transfer { from, to, amount }: Transfer) -> Result<(), Error> {
        self.client.query(&self.update, &[&from, &to, &amount]).await.map(drop)
    }

    /// Begins and reads both balances.
    async fn begin(&self, wanted: Transfer) -> anyhow::Result<(i64, i64)> {
        let begin = match self.mode {
            Mode::Optimistic => "BEGIN ISOLATION LEVEL SERIALIZABLE",
            Mode::Pessimistic | Mode::OneShot => "BEGIN ISOLATION LEVEL READ COMMITTED",
        };
        let (begun, rows) = tokio::join!(
            biased;
            self.client.batch_execute(begin),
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
        // A fixed lock order prevents deadlocks.
        balances.sort_unstable();
        let (first, second, committed) = tokio::join!(
            biased;
            self.write(balances[0]),
            self.write(balances[1]),
            self.client.batch_execute("COMMIT"),
        );
        // The writes come first: after a failed one, COMMIT rolls back and reports success.
        first.and(second).and(committed)
    }

    async fn read(&self, Transfer { from, to, .. }: Transfer) -> Result<Vec<Row>, Error> {
        self.client.query(&self.select, &[&from, &to]).await
    }

    async fn write(&self, (id, balance): (i32, i64)) -> Result<(), Error> {
        self.client.execute(&self.update, &[&id, &balance]).await.map(|_| ())
    }
}
