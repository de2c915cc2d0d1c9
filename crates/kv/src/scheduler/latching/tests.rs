//! A key passes from one thread's command to another's.

use cribwork_multiraft::ReadHandle;
use cribwork_testkit::threads::{block_on, explore, join};
use cribwork_types::{WriteBatch, key};

use super::*;
use crate::concurrency::max_ts::ReadSet;
use crate::concurrency::parked::Parked;
use crate::testing::{LOW, Node};

const KEY: &[u8] = b"a";

struct Store {
    scheduler: Arc<Scheduler>,
    view: ReadHandle,
}

impl Store {
    fn explore(test: fn(&Self)) {
        let mut tokio = tokio::runtime::Builder::new_current_thread();
        let tokio = tokio.enable_time().start_paused(true).build().unwrap();
        let node = tokio.block_on(Node::single());
        let view = tokio.block_on(node.multi.replica(LOW).unwrap().read()).unwrap();
        let store = Self { scheduler: node.service.scheduler.clone(), view };
        let _entered = tokio.enter();
        explore(move || test(&store));
    }

    /// Begins a command on [`KEY`].
    fn latch(&self) -> LatchGuard {
        let locking = Locking::MemoryLocks(vec![KEY.into()], Timestamp(1));
        let mut guard = block_on(self.scheduler.acquire(LOW, locking)).unwrap();
        let (snapshot, descriptor) = (self.view.snapshot.clone(), self.view.descriptor.clone());
        guard.parked.show(LOW, &mut ReadHandle { snapshot, descriptor, ..self.view });
        guard
    }

    /// Begins a command that parks a lock on [`KEY`].
    fn park(&self) -> (LatchGuard, Parked) {
        let (mut guard, mut batch) = (self.latch(), WriteBatch::new());
        batch.put(Cf::Lock, key::encode(KEY), "lock");
        let parked = self.scheduler.parked.park(&mut guard.parked, LOW, self.view.token, &batch);
        (guard, parked.unwrap())
    }
}

#[test]
fn the_next_command_finds_the_parked_rows_and_keeps_its_memory_lock() {
    Store::explore(|store| {
        let (first, _parked) = store.park();
        let ((), next) = join(|| drop(first), || store.latch());
        let is_locked =
            store.scheduler.max_ts.is_blocked(ReadSet::Keys(&[KEY.into()]), Timestamp(1));
        let found = (next.parked.has_rows(), is_locked);
        assert_eq!(found, (true, true), "a command began before the last one had ended");
    });
}

#[test]
fn rows_whose_owner_ends_on_another_thread_are_not_put_back() {
    Store::explore(|store| {
        let (guard, parked) = store.park();
        join(|| drop(guard), || drop(parked));
        let left = store.scheduler.parked.hasten(slot(Cf::Lock, KEY));
        assert!(left.is_none(), "parked rows outlived their owner");
    });
}
