//! Runs the transfers of [`cribwork_peers::bank`] on PostgreSQL, each worker on its own connection.

#![forbid(unsafe_code)]
#![allow(clippy::disallowed_methods, reason = "no simulator ever runs a load generator")]

mod postgres;

use clap::Parser;
use cribwork_peers::bank::{self, Load};
use tokio_postgres::Config;

use crate::postgres::{Connection, Mode, create_accounts};

/// Moves money between accounts in PostgreSQL; prints one JSON line.
#[derive(Parser)]
#[command(name = "pg-bank")]
struct Options {
    /// The server, as libpq keywords or a URL. Its table `cribwork_bank` is dropped and recreated.
    #[arg(long, default_value = "host=127.0.0.1 user=postgres")]
    connect: Config,
    /// The form of a transfer.
    #[arg(long, value_enum, default_value_t = Mode::Optimistic)]
    mode: Mode,
    #[command(flatten)]
    load: Load,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let Options { connect, mode, load } = Options::parse();
    create_accounts(&connect, mode, load.accounts).await?;
    let mut sessions = Vec::new();
    for _ in 0..load.workers {
        sessions.push(Connection::open(&connect, mode).await?);
    }
    let report = bank::run(load, sessions, Connection::open(&connect, mode).await?).await?;
    println!("{}", serde_json::to_string(&report)?);
    Ok(())
}
