//! Orders with the shape of TPC-C's New-Order, through the nodes' `Read` and `Commit` calls.
//!
//! An order reads 13 rows of one warehouse, and 10 items, which lie in all ranges. It writes 22 rows of that warehouse.
//! `tests/clients/go/load/order.go` has the same numbers.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::cribwork::coordinator::change::Action;
use cribwork_proto::cribwork::coordinator::commit_response::Outcome;
use cribwork_proto::cribwork::coordinator::coordinator_client::CoordinatorClient;
use cribwork_proto::cribwork::coordinator::{Change, CommitRequest, KeyState, ReadRequest};
use cribwork_types::SplitMix64;
use tonic::Status;
use tonic::transport::Channel;

/// The number of warehouses.
pub const WAREHOUSES: u64 = 64;
/// Each warehouse has this many districts, customers and stock rows.
const DISTRICTS: u64 = 10;
const CUSTOMERS: u64 = 31;
const STOCK_ROWS: u64 = 500;
/// All warehouses share the items.
const ITEMS: u64 = 5000;
const LINES: u64 = 10;
/// Separates the stock rows of an order. It does not divide [`STOCK_ROWS`], so two orders share few of them.
const STOCK_STRIDE: u64 = 47;

const CUSTOMER: &[u8] = &[b'c'; 200];
const STOCK: &[u8] = &[b's'; 100];
const ITEM: &[u8] = &[b'i'; 80];
const ORDER: &[u8] = &[b'o'; 30];
const LINE: &[u8] = &[b'l'; 50];

/// After a conflict, the longest pause doubles between these, as in the Go client.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// The byte that follows a key's position.
#[derive(Clone, Copy)]
#[repr(u8)]
enum Table {
    Customer = b'c',
    District = b'd',
    Item = b'i',
    Line = b'l',
    Order = b'o',
    Stock = b's',
}

/// A caller that sends its calls to all nodes in turn, as the Go client does.
#[derive(Clone)]
pub struct Shop {
    nodes: Arc<[CoordinatorClient<Channel>]>,
    calls: Arc<AtomicU64>,
}

impl Shop {
    /// Connects to the nodes at `addresses`.
    pub async fn connect(addresses: Vec<String>) -> Self {
        let mut nodes = Vec::new();
        for address in addresses {
            let endpoint = Channel::from_shared(format!("http://{address}")).unwrap();
            nodes.push(CoordinatorClient::new(endpoint.connect().await.unwrap()));
        }
        Self { nodes: nodes.into(), calls: Arc::default() }
    }

    /// Writes the rows of a warehouse, and its share of the items. A district's value counts its orders.
    ///
    /// # Errors
    /// Those of the calls.
    pub async fn stock(&self, warehouse: u64) -> Result<(), Status> {
        let rows = |table, count, value: &'static [u8]| {
            (0..count).map(move |number| put(key(warehouse, table, &[number]), value))
        };
        let items = warehouse * ITEMS / WAREHOUSES..(warehouse + 1) * ITEMS / WAREHOUSES;
        let changes = rows(Table::District, DISTRICTS, b"0")
            .chain(rows(Table::Customer, CUSTOMERS, CUSTOMER))
            .chain(rows(Table::Stock, STOCK_ROWS, STOCK))
            .chain(items.map(|item| put(item_key(item), ITEM)))
            .collect();
        let (read_ts, _) = self.read(Vec::new()).await?;
        let is_committed = self.commit(read_ts, Vec::new(), changes).await?;
        assert!(is_committed, "nothing else writes these rows yet");
        Ok(())
    }

    /// Places the order that `seed` chooses, and retries conflicts.
    ///
    /// # Errors
    /// Those of the calls.
    pub async fn order(&self, seed: u64) -> Result<(), Status> {
        let mut random = SplitMix64::new(seed);
        let order = Order::choose(&mut random);
        let mut longest_pause = PAUSE_MIN;
        loop {
            let (read_ts, found) = self.read(order.reads.clone()).await?;
            assert!(found.iter().all(|it| it.value.is_some()), "a row is missing");
            let changes = order.changes(orders_of(&found[0]) + 1);
            if self.commit(read_ts, order.reads.clone(), changes).await? {
                return Ok(());
            }
            let half_us = longest_pause.as_micros() as u64 / 2;
            tokio::time::sleep(Duration::from_micros(half_us + random.next_u64() % half_us)).await;
            longest_pause = PAUSE_MAX.min(2 * longest_pause);
        }
    }

    /// The number of orders that the districts have counted.
    ///
    /// # Errors
    /// Those of the calls.
    pub async fn count_orders(&self) -> Result<u64, Status> {
        let districts = |warehouse| {
            (0..DISTRICTS).map(move |district| key(warehouse, Table::District, &[district]))
        };
        let (_, found) = self.read((0..WAREHOUSES).flat_map(districts).collect()).await?;
        Ok(found.iter().map(orders_of).sum())
    }

    /// Returns a new timestamp, and the states of `keys` at it.
    async fn read(&self, keys: Vec<Bytes>) -> Result<(u64, Vec<KeyState>), Status> {
        let count = keys.len();
        let (_, mut node) = self.next_call();
        let response =
            node.read(ReadRequest { keys, ..ReadRequest::default() }).await?.into_inner();
        assert_eq!(response.keys.len(), count, "these rows fit in one response");
        Ok((response.read_ts, response.keys))
    }

    /// Returns false after a conflict.
    async fn commit(
        &self,
        read_ts: u64,
        read_keys: Vec<Bytes>,
        changes: Vec<Change>,
    ) -> Result<bool, Status> {
        let (call, mut node) = self.next_call();
        let id = Bytes::copy_from_slice(&u128::from(call).to_be_bytes());
        let request = CommitRequest { read_ts, id, read_keys, changes, ..CommitRequest::default() };
        let outcome = node.commit(request).await?.into_inner().outcome;
        Ok(matches!(outcome, Some(Outcome::Committed(_))))
    }

    /// Returns the number of a new call, and the node that gets it.
    fn next_call(&self) -> (u64, CoordinatorClient<Channel>) {
        let call = self.calls.fetch_add(1, Ordering::Relaxed);
        (call, self.nodes[call as usize % self.nodes.len()].clone())
    }
}

struct Order {
    warehouse: u64,
    district: u64,
    stock: Vec<Bytes>,
    /// The district comes first.
    reads: Vec<Bytes>,
}

impl Order {
    fn choose(random: &mut SplitMix64) -> Self {
        let mut below = |bound| random.next_u64() % bound;
        let warehouse = below(WAREHOUSES);
        let district = below(DISTRICTS);
        let first_row = below(STOCK_ROWS);
        let stock: Vec<Bytes> = (0..LINES)
            .map(|line| (first_row + line * STOCK_STRIDE) % STOCK_ROWS)
            .map(|row| key(warehouse, Table::Stock, &[row]))
            .collect();
        // Every order of a warehouse reads its first customer, as TPC-C's orders read the warehouse's own row.
        let mut reads = vec![
            key(warehouse, Table::District, &[district]),
            key(warehouse, Table::Customer, &[0]),
            key(warehouse, Table::Customer, &[1 + below(CUSTOMERS - 1)]),
        ];
        for row in &stock {
            reads.extend([row.clone(), item_key(below(ITEMS))]);
        }
        // Like the Go client, it names a key only once.
        let mut seen = HashSet::new();
        reads.retain(|key| seen.insert(key.clone()));
        Self { warehouse, district, stock, reads }
    }

    /// The writes of the district's order with this number.
    fn changes(&self, number: u64) -> Vec<Change> {
        let mut changes = vec![
            put(self.reads[0].clone(), number.to_string()),
            put(key(self.warehouse, Table::Order, &[self.district, number]), ORDER),
        ];
        for (line, row) in (0..).zip(&self.stock) {
            let line_key = key(self.warehouse, Table::Line, &[self.district, number, line]);
            changes.extend([put(row.clone(), STOCK), put(line_key, LINE)]);
        }
        changes
    }
}

/// Names a row of a warehouse. No bound of [`crate::Cluster::even_bounds`] divides the rows of one warehouse.
fn key(warehouse: u64, table: Table, numbers: &[u64]) -> Bytes {
    let mut key = spread_key(warehouse, WAREHOUSES, table);
    key.extend(numbers.iter().flat_map(|number| (*number as u32).to_be_bytes()));
    key.into()
}

fn item_key(item: u64) -> Bytes {
    spread_key(item, ITEMS, Table::Item).into()
}

/// One of `count` keys that are evenly spaced.
fn spread_key(number: u64, count: u64, table: Table) -> Vec<u8> {
    let position = ((number << 32) / count) as u32;
    [&position.to_be_bytes()[..], &[table as u8]].concat()
}

fn put(key: Bytes, value: impl Into<Bytes>) -> Change {
    Change { key, action: Some(Action::Put(value.into())) }
}

fn orders_of(district: &KeyState) -> u64 {
    std::str::from_utf8(district.value.as_ref().unwrap()).unwrap().parse().unwrap()
}
