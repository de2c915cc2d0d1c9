//! A backup storage that is slow, and that fails while faults are active.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use cribwork_backup::{
    FileInfo, Keys, MemoryStorage, NewKey, Repository, Scratch, Storage, StorageError,
};
use parking_lot::Mutex;

use crate::random::Random;
use crate::traffic::{Phase, Shared, Worker};

/// The chance that a request fails, percent. Half of those have taken effect.
const FAILURE_PERCENT: u64 = 2;
/// The chance that the outcome of creating a file is unknown, percent. Half of those have taken effect.
const UNKNOWN_PERCENT: u64 = 6;

/// The chance that a repository is encrypted, percent.
const ENCRYPTED_PERCENT: u64 = 25;

/// Two views of the same new repository.
pub(super) struct Views {
    /// For the commands.
    pub(super) faulty: Repository,
    /// For the checks: it never fails or waits.
    pub(super) exact: Repository,
}

impl Views {
    pub(super) fn new(worker: &mut Worker) -> Self {
        let (shared, seed) = (worker.shared.clone(), worker.random.next());
        let runtime = shared.runtime(10_000 + worker.unique() as usize);
        let files = Arc::new(MemoryStorage::new(runtime.clone()));
        let random = Mutex::new(Random::new(seed, 0));
        let faulty = Arc::new(FaultyStorage { files: files.clone(), shared, random });
        // A few versions fill the smaller sort buffers, so merges take several passes.
        let scratch =
            Scratch { directory: None, sort_bytes: *worker.random.pick(&[1, 500, 20_000]) };
        let mut keys = Keys::default();
        if worker.random.chance(ENCRYPTED_PERCENT) {
            let NewKey { identity, recipient } = NewKey::generate(false);
            let added = keys.add_recipients(&recipient).and(keys.add_identities(&identity));
            added.expect("a new key is valid");
        }
        // The smaller limits divide manifests into index files.
        let manifest_bytes = *worker.random.pick(&[1_000, 10_000, u64::MAX]);
        let open = |storage: Arc<dyn Storage>| {
            let repository =
                Repository::new(storage, runtime.clone()).with_manifest_bytes(manifest_bytes);
            repository.with_scratch(scratch.clone()).with_keys(keys.clone())
        };
        Self { faulty: open(faulty), exact: open(files) }
    }
}

struct FaultyStorage {
    files: Arc<MemoryStorage>,
    shared: Arc<Shared>,
    random: Mutex<Random>,
}

impl FaultyStorage {
    /// Runs `request` between two delays. With a chance of `percent` it returns `error`, before or after the request.
    async fn call<T>(
        &self,
        percent: u64,
        error: fn(String) -> StorageError,
        request: impl Future<Output = Result<T, StorageError>>,
    ) -> Result<T, StorageError> {
        let (delay, fails, is_lost) = {
            let mut random = self.random.lock();
            let fails = random.chance(percent) && self.shared.phase() == Phase::Load;
            (random.millis(0..20), fails, fails && random.chance(50))
        };
        tokio::time::sleep(delay).await;
        let outcome = if is_lost { None } else { Some(request.await) };
        tokio::time::sleep(delay).await;
        outcome.filter(|_| !fails).unwrap_or_else(|| Err(error("injected".to_owned())))
    }
}

#[async_trait]
impl Storage for FaultyStorage {
    async fn create(&self, name: &str, content: Bytes) -> Result<(), StorageError> {
        self.call(UNKNOWN_PERCENT, StorageError::Unknown, self.files.create(name, content)).await
    }

    async fn read(&self, name: &str, bytes_max: u64) -> Result<Bytes, StorageError> {
        self.call(FAILURE_PERCENT, StorageError::Failed, self.files.read(name, bytes_max)).await
    }

    async fn list(&self, directory: &str) -> Result<Vec<FileInfo>, StorageError> {
        self.call(FAILURE_PERCENT, StorageError::Failed, self.files.list(directory)).await
    }

    async fn delete(&self, name: &str) -> Result<(), StorageError> {
        self.call(FAILURE_PERCENT, StorageError::Failed, self.files.delete(name)).await
    }
}
