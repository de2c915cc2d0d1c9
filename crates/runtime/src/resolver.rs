//! Name lookups that a slow name server does not make fail.
//!
//! glibc waits 5 s for one name server before it asks the next, which is longer than any connect timeout. So a lookup
//! outlives its caller, and the next attempt to connect finds its result. A name that has resolved before keeps its
//! addresses while a new lookup is slow. A wrong address does no harm, because nodes check each other's ids.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cribwork_types::BoxFuture;
use futures_util::future::{FutureExt, Shared, TryFutureExt};
use parking_lot::Mutex;

/// How long a caller waits for a new lookup before it uses the last addresses.
const FRESH_WAIT: Duration = Duration::from_millis(100);
/// The most names that are remembered.
const NAMES_MAX: usize = 1024;

type LookUp = dyn Fn(String) -> BoxFuture<io::Result<Vec<IpAddr>>> + Send + Sync;
type Lookup = Shared<BoxFuture<Result<Vec<IpAddr>, Arc<io::Error>>>>;

#[derive(Default)]
struct Name {
    /// The result of the last successful lookup.
    known: Option<Vec<IpAddr>>,
    /// The lookup whose result no caller has seen yet.
    in_flight: Option<Lookup>,
}

/// Resolves host names, with at most one lookup in flight for each.
#[doc(hidden)]
pub struct Resolver {
    look_up: Box<LookUp>,
    names: Mutex<BTreeMap<String, Name>>,
}

impl Resolver {
    /// `look_up` starts a lookup, which must advance even while its future is not polled.
    pub fn new(
        look_up: impl Fn(String) -> BoxFuture<io::Result<Vec<IpAddr>>> + Send + Sync + 'static,
    ) -> Self {
        Self { look_up: Box::new(look_up), names: Mutex::default() }
    }

    /// The addresses of `host`.
    ///
    /// # Errors
    /// The error of the lookup.
    pub async fn resolve(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        let (lookup, known) = self.join_lookup(host);
        let result = match known {
            None => lookup.clone().await,
            Some(known) => match tokio::time::timeout(FRESH_WAIT, lookup.clone()).await {
                Ok(result) => result,
                Err(_) => return Ok(known),
            },
        };
        if let Some(name) = self.names.lock().get_mut(host)
            && name.in_flight.take_if(|it| it.ptr_eq(&lookup)).is_some()
            && let Ok(addresses) = &result
        {
            name.known = Some(addresses.clone());
        }
        result.map_err(|error| io::Error::new(error.kind(), error.to_string()))
    }

    fn join_lookup(&self, host: &str) -> (Lookup, Option<Vec<IpAddr>>) {
        let mut names = self.names.lock();
        if names.len() >= NAMES_MAX && !names.contains_key(host) {
            names.pop_first();
        }
        let name = names.entry(host.to_owned()).or_default();
        let start = || (self.look_up)(host.to_owned()).map_err(Arc::new).boxed().shared();
        (name.in_flight.get_or_insert_with(start).clone(), name.known.clone())
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_lookup_serves_a_later_caller_and_delays_no_known_name() {
        let (asked, questions) = std::sync::mpsc::sync_channel(1);
        let resolver = Resolver::new(move |_| {
            let (question, answer) = oneshot::channel();
            asked.try_send(question).expect("one lookup at a time");
            Box::pin(answer.map_err(io::Error::other))
        });
        let resolve = async || timeout(Duration::from_secs(1), resolver.resolve("db.test")).await;
        let [old, new] = [1, 2].map(|last| vec![IpAddr::from([127, 0, 0, last])]);
        assert!(resolve().await.is_err() && resolve().await.is_err());
        questions.try_recv().unwrap().send(old.clone()).unwrap();
        assert_eq!(resolve().await.unwrap().unwrap(), old);
        assert_eq!(resolve().await.unwrap().unwrap(), old, "the next lookup is slow");
        questions.try_recv().unwrap().send(new.clone()).unwrap();
        assert_eq!(resolve().await.unwrap().unwrap(), new);
        assert_eq!(resolve().await.unwrap().unwrap(), new);
        drop(questions.try_recv().unwrap());
        assert!(resolve().await.unwrap().is_err(), "a failed lookup is reported");
    }
}
