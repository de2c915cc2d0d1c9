package api_test

import (
	"errors"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/tikvrpc"
	"golang.org/x/sync/errgroup"

	"cribwork/tests/clients/go/internal/client"
	"cribwork/tests/clients/go/internal/cluster"
)

const noWait = time.Duration(kv.LockNoWait) * time.Millisecond

func forEachPessimisticLocking(t *testing.T, test func(*testing.T, client.Locking)) {
	t.Parallel()
	for _, locking := range []client.Locking{client.Pessimistic, client.Fair} {
		t.Run(string(locking), func(t *testing.T) { test(t, locking) })
	}
}

// lockSpace makes the test parallel and gives it keys whose locks are never lost. A fair lock is granted before it is
// replicated, so a split or a leader change may drop it (decision 0018). Other tests cause both in the shared cluster.
func lockSpace(t *testing.T, locking client.Locking, splits ...string) space {
	if locking != client.Fair {
		return sharedSpace(t, splits...)
	}
	t.Parallel()
	return newSpace(t, cluster.OfSize(t, 1), splits...)
}

func TestLockExcludesOthersUntilRollback(t *testing.T) {
	forEachPessimisticLocking(t, func(t *testing.T, locking client.Locking) {
		s := lockSpace(t, locking)
		store := s.txnClient(nil)
		holder, other := s.begin(store, locking, client.TwoPhase), s.begin(store, locking, client.TwoPhase)
		s.update(holder, values{"k": "holder"})

		other.LockWait = noWait
		_, err := other.GetForUpdate(s.key("k"))
		require.ErrorIs(t, err, tikverr.ErrLockAcquireFailAndNoWaitSet)
		other.LockWait = 100 * time.Millisecond
		_, err = other.GetForUpdate(s.key("k"))
		require.ErrorIs(t, err, tikverr.ErrLockWaitTimeout)

		require.NoError(t, holder.Rollback())
		other.LockWait = time.Minute
		s.update(other, values{"k": "other"})
		require.NoError(t, other.Commit(t.Context()))
		require.Equal(t, values{"k": "other"}, s.newest(store))
	})
}

func TestLockedIncrementsAllCommit(t *testing.T) {
	const workers, increments = 4, 5
	forEachPessimisticLocking(t, func(t *testing.T, locking client.Locking) {
		s := lockSpace(t, locking)
		store := s.txnClient(nil)
		s.write(store, values{"counter": "0"})
		increment := func(protocol client.Protocol) error {
			txn, err := client.Begin(store, locking, protocol)
			if err != nil {
				return err
			}
			value, err := txn.GetForUpdate(s.key("counter"))
			if err != nil {
				return err
			}
			number, err := strconv.Atoi(value)
			return errors.Join(err, txn.Put(s.key("counter"), strconv.Itoa(number+1)), txn.Commit(t.Context()))
		}
		var group errgroup.Group
		group.SetLimit(workers)
		for i := range workers * increments {
			group.Go(func() error { return increment(client.Protocols[i%len(client.Protocols)]) })
		}
		require.NoError(t, group.Wait())
		require.Equal(t, values{"counter": strconv.Itoa(workers * increments)}, s.newest(store))
	})
}

func TestDeadlockFailsOneTransaction(t *testing.T) {
	forEachPessimisticLocking(t, func(t *testing.T, locking client.Locking) {
		s := lockSpace(t, locking, "m")
		store := s.txnClient(nil)
		first, second := s.begin(store, locking, client.TwoPhase), s.begin(store, locking, client.TwoPhase)
		s.update(first, values{"a": "first"})
		s.update(second, values{"z": "second"})
		results := make(chan error)
		cross := func(txn *client.Txn, name string) {
			if _, err := txn.GetForUpdate(s.key(name)); err != nil {
				results <- errors.Join(err, txn.Rollback())
			} else {
				results <- txn.Commit(t.Context())
			}
		}
		go cross(first, "z")
		go cross(second, "a")

		var deadlock *tikverr.ErrDeadlock
		require.ErrorAs(t, errors.Join(<-results, <-results), &deadlock)
		require.Len(t, deadlock.WaitChain, 2)
		require.Contains(t, []values{{"a": "first"}, {"z": "second"}}, s.newest(store))
	})
}

func TestLockAtAnOldTimestamp(t *testing.T) {
	forEachPessimisticLocking(t, func(t *testing.T, locking client.Locking) {
		s := lockSpace(t, locking)
		store := s.txnClient(nil)
		txn := s.begin(store, locking, client.TwoPhase)
		newer := s.write(store, values{"k": "newer"})
		lock := kv.NewLockCtx(txn.StartTS(), kv.LockAlwaysWait, time.Now())
		lock.InitReturnValues(1)
		if locking == client.Pessimistic {
			require.ErrorAs(t, txn.LockKeys(t.Context(), lock, s.bytes("k")), new(*tikverr.ErrWriteConflict))
			require.Empty(t, s.lockedKeys(store))
			return
		}
		txn.StartAggressiveLocking()
		require.NoError(t, txn.LockKeys(t.Context(), lock, s.bytes("k")))
		require.Equal(t, kv.ReturnedValue{Value: []byte("newer"), Exists: true, LockedWithConflictTS: newer.CommitTS}, lock.Values[s.key("k")])
		other := s.begin(store, client.Pessimistic, client.TwoPhase)
		other.LockWait = noWait
		_, err := other.Lock(s.key("k"))
		require.ErrorIs(t, err, tikverr.ErrLockAcquireFailAndNoWaitSet)
		txn.CancelAggressiveLocking(t.Context())
		s.waitForNoLocks(store)
	})
}

func TestLockReturnsValuesOfSeveralRanges(t *testing.T) {
	s := sharedSpace(t, "m")
	store := s.txnClient(nil)
	s.write(store, values{"a": "1", "z": "2"})
	txn := s.begin(store, client.Pessimistic, client.TwoPhase)
	lock := kv.NewLockCtx(txn.StartTS(), kv.LockAlwaysWait, time.Now())
	lock.InitReturnValues(3)
	require.NoError(t, txn.LockKeys(t.Context(), lock, client.Bytes(s.keys("a", "absent", "z")...)...))
	require.Equal(t, "1", string(lock.Values[s.key("a")].Value))
	require.Equal(t, "2", string(lock.Values[s.key("z")].Value))
	require.False(t, lock.Values[s.key("absent")].Exists)

	lock = kv.NewLockCtx(txn.StartTS(), kv.LockAlwaysWait, time.Now())
	lock.InitReturnValues(1)
	lock.LockOnlyIfExists = true
	require.NoError(t, txn.LockKeys(t.Context(), lock, s.bytes("skipped")))
	require.Equal(t, s.keys("a", "absent", "z"), s.lockedKeys(store))

	require.NoError(t, txn.Commit(t.Context()))
	s.waitForNoLocks(store)
	require.Equal(t, values{"a": "1", "z": "2"}, s.newest(store))
}

func TestPessimisticInsertFailsAtTheLock(t *testing.T) {
	forEachPessimisticLocking(t, func(t *testing.T, locking client.Locking) {
		s := lockSpace(t, locking)
		store := s.txnClient(nil)
		insert := func(value string) error {
			txn := s.begin(store, locking, client.TwoPhase)
			require.NoError(t, txn.Insert(s.key("k"), value))
			if _, err := txn.GetForUpdate(s.key("k")); err != nil {
				return errors.Join(err, txn.Rollback())
			}
			require.NoError(t, txn.Commit(t.Context()))
			return nil
		}
		require.NoError(t, insert("first"))
		require.ErrorAs(t, insert("second"), new(*tikverr.ErrKeyExist))
		require.Equal(t, values{"k": "first"}, s.newest(store))
	})
}

func TestHeartbeatsKeepALockBeyondItsTimeToLive(t *testing.T) {
	s := sharedSpace(t)
	// The first heartbeat extends the lock beyond the end of the test, so a busy machine may delay the others.
	var extended atomic.Bool
	store := s.txnClient(func(call client.Call) (*tikvrpc.Response, error) {
		if call.Request.Type != tikvrpc.CmdTxnHeartBeat {
			return call.Send()
		}
		call.Request.TxnHeartBeat().AdviseLockTtl += 60_000
		response, err := call.Send()
		if served(response, err) {
			extended.Store(true)
		}
		return response, err
	})
	holder, other := s.begin(store, client.Pessimistic, client.TwoPhase), s.begin(store, client.Pessimistic, client.TwoPhase)
	s.update(holder, values{"k": "holder"})
	s.waitUntil("a heartbeat is served", func() error {
		if !extended.Load() {
			return errors.New("none yet")
		}
		return nil
	})
	other.LockWait = client.LockTTL + 2*time.Second
	_, err := other.GetForUpdate(s.key("k"))
	require.ErrorIs(t, err, tikverr.ErrLockWaitTimeout)
	require.NoError(t, holder.Commit(t.Context()))
	require.Equal(t, values{"k": "holder"}, s.newest(store))
}
