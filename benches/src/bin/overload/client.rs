//! The calls of each row, through the SDK or an etcd port.

use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use cribwork_client::{ClientError, CodedError, Database, OneShot};
use cribwork_proto::etcd::etcdserverpb as pb;
use cribwork_proto::etcd::etcdserverpb::auth_client::AuthClient;
use cribwork_proto::etcd::etcdserverpb::kv_client::KvClient;
use cribwork_proto::etcd::etcdserverpb::lease_client::LeaseClient;
use cribwork_tests::wait_until_async;
use cribwork_types::SplitMix64;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::IntervalStream;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use crate::Row;

/// The deadline of every call.
pub(crate) const DEADLINE: Duration = Duration::from_secs(2);
/// How long one step of a row's setup may take.
pub(crate) const SETUP_LIMIT: Duration = Duration::from_secs(120);
/// The lease is renewed three times in this time, as clientv3 does it.
const LEASE_TTL: Duration = Duration::from_secs(5);

/// Puts overwrite a fixed set of keys, which bounds the data on disk.
const SMALL_KEYS: u64 = 1_000_000;
const SMALL_BYTES: usize = 128;
const LARGE_KEYS: u64 = 4096;
const LARGE_BYTES: usize = 16 << 10;
/// The lists of 8,192 callers take twice a node's memory.
const LISTED_KEYS: u64 = 256;
const LISTED_BYTES: usize = 1024;
const SECOND_USER_KEYS: u64 = 64;
const PASSWORD: &str = "overload";

/// Values are slices of this, so they cost nothing to make and do not compress.
static RANDOM: LazyLock<Bytes> =
    LazyLock::new(|| (0..1 << 19).flat_map(|word| SplitMix64::mix(word).to_le_bytes()).collect());

/// The text of an error.
pub(crate) struct Failure(pub(crate) String);

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self(match &error {
            ClientError::Timeout { why, .. }
            | ClientError::Unknown { why, .. }
            | ClientError::Refused { message: why, .. } => format!("{}: {why}", error.code()),
            _ => error.code().to_owned(),
        })
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self(format!("{:?}: {}", status.code(), status.message()))
    }
}

/// An SDK client, and a connection to one node's etcd port. Clones share both.
#[derive(Clone)]
pub(crate) struct Client {
    row: Row,
    database: Database,
    channel: Channel,
    token: Option<AsciiMetadataValue>,
}

impl Client {
    pub(crate) async fn connect(row: Row, endpoints: &[String], etcd: &str) -> Self {
        let database = Database::connect(endpoints).await.unwrap().with_timeout(DEADLINE);
        let channel = Endpoint::from_shared(format!("http://{etcd}")).unwrap().connect_lazy();
        Self { row, database, channel, token: None }
    }

    /// Writes the keys or the users that the row needs, and waits until the second user's `clients` are served.
    pub(crate) async fn prepare(clients: &mut [Self]) {
        let first = clients[0].clone();
        first.put_when_served("ready", 1).await;
        if first.row == Row::EtcdLists {
            for number in 0..LISTED_KEYS {
                first.put_when_served(&format!("list/{number:04}"), LISTED_BYTES).await;
            }
        }
        let token = if first.row == Row::Logins { Some(first.enable_auth().await) } else { None };
        for client in clients {
            client.token.clone_from(&token);
            client.put_when_served("ready", 1).await;
        }
    }

    async fn put_when_served(&self, key: &str, bytes: usize) {
        wait_until_async("an etcd put succeeds", SETUP_LIMIT, || async move {
            let key = Bytes::copy_from_slice(key.as_bytes());
            self.etcd_put(key, value(0, bytes)).await.map_err(|failure| failure.0)
        })
        .await;
    }

    /// Returns the second user's token. The flood logs in as `root`.
    async fn enable_auth(&self) -> AsciiMetadataValue {
        let mut auth = AuthClient::new(self.channel.clone());
        auth.role_add(pb::AuthRoleAddRequest { name: "root".into() }).await.unwrap();
        for user in ["root", "second"] {
            let (name, password) = (user.to_owned(), PASSWORD.to_owned());
            let add = pb::AuthUserAddRequest { name, password, ..Default::default() };
            auth.user_add(add).await.unwrap();
            let grant = pb::AuthUserGrantRoleRequest { user: user.into(), role: "root".into() };
            auth.user_grant_role(grant).await.unwrap();
        }
        auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
        auth.authenticate(login("second")).await.unwrap().into_inner().token.parse().unwrap()
    }

    /// One call of the flood. `random` chooses the key and the value.
    pub(crate) async fn flood(&self, random: u64) -> Result<(), Failure> {
        let (small_key, small) = (key(random % SMALL_KEYS), value(random, SMALL_BYTES));
        match self.row {
            Row::RawPuts | Row::Ranges => self.database.raw().put(small_key, small).await?,
            Row::TxnPuts => {
                let txn = self.database.begin().await?;
                txn.put(small_key, small)?;
                txn.commit().await?;
            }
            Row::LargePuts => {
                let large = value(random, LARGE_BYTES);
                self.database.raw().put(key(random % LARGE_KEYS), large).await?;
            }
            Row::EtcdPuts => self.etcd_put(small_key, small).await?,
            Row::EtcdLists => self.etcd_range("list/".into(), "list0".into()).await?,
            Row::HotKey => {
                let applied = self.database.apply(&OneShot::new().add("hot", 1)).await?;
                assert!(applied.is_ok(), "the transaction has no condition");
            }
            Row::Logins => {
                let request = self.with_deadline(login("root"));
                AuthClient::new(self.channel.clone()).authenticate(request).await?;
            }
        }
        Ok(())
    }

    /// One get or put of the second user, in the flood's protocol but on other keys.
    pub(crate) async fn get_or_put(&self, is_put: bool, random: u64) -> Result<(), Failure> {
        let (key, value) =
            (key(SMALL_KEYS + random % SECOND_USER_KEYS), value(random, SMALL_BYTES));
        match (self.row.is_etcd(), is_put) {
            (true, true) => self.etcd_put(key, value).await?,
            (true, false) => self.etcd_range(key, Bytes::new()).await?,
            (false, true) => self.database.raw().put(key, value).await?,
            (false, false) => drop(self.database.raw().get(key).await?),
        }
        Ok(())
    }

    /// Returns the id of a new lease.
    pub(crate) async fn grant_lease(&self) -> i64 {
        let request =
            self.with_token(pb::LeaseGrantRequest { ttl: LEASE_TTL.as_secs() as i64, id: 0 });
        LeaseClient::new(self.channel.clone()).lease_grant(request).await.unwrap().into_inner().id
    }

    /// Renews a lease over one stream. Returns `Ok` once the lease has expired.
    pub(crate) async fn renew_until_expired(&self, id: i64) -> Result<(), Failure> {
        let ticks = IntervalStream::new(tokio::time::interval(LEASE_TTL / 3));
        let request = self.with_token(ticks.map(move |_| pb::LeaseKeepAliveRequest { id }));
        let mut leases = LeaseClient::new(self.channel.clone());
        let mut responses = leases.lease_keep_alive(request).await?.into_inner();
        while let Some(response) = responses.message().await? {
            if response.ttl <= 0 {
                return Ok(());
            }
        }
        Err(Failure("the stream has ended".to_owned()))
    }

    async fn etcd_put(&self, key: Bytes, value: Bytes) -> Result<(), Failure> {
        let request = self.with_deadline(pb::PutRequest { key, value, ..Default::default() });
        KvClient::new(self.channel.clone()).put(request).await?;
        Ok(())
    }

    async fn etcd_range(&self, key: Bytes, range_end: Bytes) -> Result<(), Failure> {
        let request = self.with_deadline(pb::RangeRequest { key, range_end, ..Default::default() });
        KvClient::new(self.channel.clone()).range(request).await?;
        Ok(())
    }

    fn with_token<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    fn with_deadline<T>(&self, message: T) -> Request<T> {
        let mut request = self.with_token(message);
        request.set_timeout(DEADLINE);
        request
    }
}

fn login(user: &str) -> pb::AuthenticateRequest {
    pb::AuthenticateRequest { name: user.to_owned(), password: PASSWORD.to_owned() }
}

/// Keys are hashes, so they spread evenly over the ranges of `cribwork init`.
fn key(number: u64) -> Bytes {
    Bytes::copy_from_slice(&SplitMix64::mix(number + 1).to_be_bytes())
}

fn value(random: u64, bytes: usize) -> Bytes {
    let start = (random >> 32) as usize % (RANDOM.len() - bytes);
    RANDOM.slice(start..start + bytes)
}
