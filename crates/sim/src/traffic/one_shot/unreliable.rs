//! A client process whose requests to stores are late, repeated or unanswered, and that can die.
//!
//! The simulated network is TCP, which repeats nothing, and its faults seldom hit the few milliseconds of a request.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use cribwork_client::{
    AdminChannel, ChannelError, Client, Command, CommandResponse, Connector, GrpcConnector,
    PdChannel, StoreChannel, UnaryRequest, UnaryResponse,
};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::random::Random;
use crate::traffic::{Phase, Shared};

/// The longest delays of a late request, milliseconds. The last ones exceed the TTL of locks, and the life of versions
/// under `brief-versions`.
const DELAYS_MAX_MS: [u64; 4] = [30, 300, 1500, 4000];

/// One client, from its start to its death.
pub(in crate::traffic) struct Process {
    client: Client,
    faults: Arc<Faults>,
}

impl Process {
    /// Connects a new client. `number` seeds its choices.
    pub(in crate::traffic) async fn start(shared: &Arc<Shared>, number: u64) -> Self {
        let random = Mutex::new(Random::new(number, 1));
        let faults = Arc::new(Faults { shared: shared.clone(), random, is_dead: false.into() });
        let wrap =
            |inner| Arc::new(Unreliable { inner, faults: faults.clone() }) as Arc<dyn Connector>;
        let client = shared.connect_through((number >> 32) as usize, wrap).await;
        Self { client, faults }
    }

    pub(in crate::traffic) fn client(&self) -> &Client {
        &self.client
    }

    /// From now on, the client's background tasks send nothing to stores. Requests that are on their way still arrive.
    pub(in crate::traffic) fn kill(self) {
        self.faults.is_dead.store(true, Ordering::Relaxed);
        self.faults.shared.one_shots.lock().count("one-shot-deaths");
    }
}

struct Faults {
    shared: Arc<Shared>,
    random: Mutex<Random>,
    is_dead: AtomicBool,
}

/// What happens to one request.
enum Fate {
    /// It is sent after this pause.
    Sent(Duration),
    /// It arrives now, and again after this delay.
    Repeated(Duration),
    /// It arrives, and its response is lost.
    Unanswered,
    /// Its client stops waiting at once, and it arrives after this delay.
    Late(Duration),
}

impl Faults {
    fn draw(&self) -> Fate {
        if self.shared.phase() != Phase::Load {
            return Fate::Sent(Duration::ZERO);
        }
        let mut random = self.random.lock();
        let delay_max_ms = *random.pick(&DELAYS_MAX_MS);
        let delay = random.millis(0..delay_max_ms);
        match random.below(100) {
            0..10 => Fate::Repeated(delay),
            10..14 => Fate::Unanswered,
            14..18 => Fate::Late(delay),
            18..20 => Fate::Sent(delay),
            _ => Fate::Sent(random.millis(0..3)),
        }
    }
}

/// False for a prewrite that was turned away. Its client relies on that, because it has sent no other copy.
fn may_be_repeated(response: &CommandResponse) -> bool {
    !matches!(response, CommandResponse::Prewrite(it) if it.one_shot.is_none())
}

/// A connector or a channel with faults.
struct Unreliable<T> {
    inner: T,
    faults: Arc<Faults>,
}

#[async_trait]
impl Connector for Unreliable<GrpcConnector> {
    async fn connect_store(&self, address: &str) -> Result<Arc<dyn StoreChannel>, ChannelError> {
        let inner = self.inner.connect_store(address).await?;
        Ok(Arc::new(Unreliable { inner, faults: self.faults.clone() }))
    }

    async fn connect_pd(&self, endpoints: &[String]) -> Result<Arc<dyn PdChannel>, ChannelError> {
        self.inner.connect_pd(endpoints).await
    }

    async fn connect_admin(&self, endpoint: &str) -> Result<Arc<dyn AdminChannel>, ChannelError> {
        self.inner.connect_admin(endpoint).await
    }
}

impl Unreliable<Arc<dyn StoreChannel>> {
    /// Sends `command` after `delay`, and drops the response.
    fn send_later(&self, command: Command, delay: Duration) {
        let (channel, shared) = (self.inner.clone(), self.faults.shared.clone());
        tokio::spawn(async move {
            sleep(delay).await;
            // Nothing would resolve a lock that follows the final reads.
            if shared.phase() < Phase::Final {
                shared.one_shots.lock().count("one-shot-late-requests");
                let _ = channel.call(command).await;
            }
        });
    }

    async fn stop_if_dead(&self) {
        if self.faults.is_dead.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
    }
}

#[async_trait]
impl StoreChannel for Unreliable<Arc<dyn StoreChannel>> {
    async fn call(&self, command: Command) -> Result<CommandResponse, ChannelError> {
        let fate = self.faults.draw();
        if let Fate::Sent(pause) = fate
            && !pause.is_zero()
        {
            sleep(pause).await;
        }
        self.stop_if_dead().await;
        match fate {
            Fate::Sent(_) => return self.inner.call(command).await,
            Fate::Repeated(delay) => {
                let response = self.inner.call(command.clone()).await?;
                if may_be_repeated(&response) {
                    self.send_later(command, delay);
                }
                return Ok(response);
            }
            Fate::Unanswered => drop(self.inner.call(command).await),
            Fate::Late(delay) => self.send_later(command, delay),
        }
        Err(ChannelError::Unknown("the response was lost (simulated)".to_owned()))
    }

    async fn unary(&self, request: UnaryRequest) -> Result<UnaryResponse, ChannelError> {
        self.stop_if_dead().await;
        self.inner.unary(request).await
    }
}
