//! Runs the transfers of [`cribwork_peers::bank`] on etcd's leader.
//!
//! A transfer takes two requests, as with etcd's own software transactional memory: a linearizable read of both
//! accounts, and a transaction that writes them if neither has changed.

#![forbid(unsafe_code)]

use anyhow::Context;
use bytes::Bytes;
use clap::Parser;
use cribwork_peers::bank::{self, Attempt, Load, OPENING_BALANCE, Session, Transfer};
use cribwork_peers::etcd::{self, Client, KeyValue, TXN_OPERATIONS_MAX};

/// HTTP/2 connections that the workers share.
const CONNECTIONS: u32 = 4;

/// Moves money between accounts in etcd; prints one JSON line. Overwrites the keys under `bank/`.
#[derive(Parser)]
#[command(name = "etcd-bank")]
struct Options {
    /// Client addresses, HOST:PORT separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    endpoints: Vec<String>,
    #[command(flatten)]
    load: Load,
}

struct Accounts {
    client: Client,
    count: i32,
}

fn key(account: i32) -> Bytes {
    format!("bank/{account:08}").into()
}

fn value(balance: i64) -> Bytes {
    Bytes::copy_from_slice(&balance.to_be_bytes())
}

fn balance(account: &KeyValue) -> anyhow::Result<i64> {
    Ok(i64::from_be_bytes(account.value[..].try_into().context("a balance is not 8 bytes")?))
}

impl Accounts {
    async fn create(&mut self) -> anyhow::Result<()> {
        let all: Vec<_> = (0..self.count).map(|it| (key(it), value(OPENING_BALANCE))).collect();
        for part in all.chunks(TXN_OPERATIONS_MAX) {
            self.client.put_if_unchanged(&[], part).await.context("cannot create the accounts")?;
        }
        Ok(())
    }
}

impl Session for Accounts {
    async fn attempt(&mut self, wanted: Transfer) -> anyhow::Result<Attempt> {
        let read = self.client.get_many(&[key(wanted.from), key(wanted.to)]).await?;
        let [from, to] = &read[..] else { anyhow::bail!("an account of {wanted:?} is missing") };
        let (paid, received) = wanted.apply(balance(from)?, balance(to)?);
        let writes = [(from.key.clone(), value(paid)), (to.key.clone(), value(received))];
        let committed = self.client.put_if_unchanged(&read, &writes).await?;
        Ok(if committed { Attempt::Committed } else { Attempt::Conflict })
    }

    async fn total(&mut self) -> anyhow::Result<i64> {
        self.client.scan(key(0), key(self.count)).await?.iter().map(balance).sum()
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let Options { endpoints, load } = Options::parse();
    let clients = etcd::connect(&[etcd::find_leader(&endpoints).await?], CONNECTIONS).await?;
    let session = |client: &Client| Accounts { client: client.clone(), count: load.accounts };
    let mut checker = session(&clients[0]);
    checker.create().await?;
    let sessions = clients.iter().cycle().take(load.workers as usize).map(session).collect();
    println!("{}", serde_json::to_string(&bank::run(load, sessions, checker).await?)?);
    Ok(())
}
