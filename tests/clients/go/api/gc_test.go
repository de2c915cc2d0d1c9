package api_test

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/client"
)

// waitUntilCollected waits until a read at the timestamp fails. Until then it must return the old value.
func (s space) waitUntilCollected(store *txnkv.Client, timestamp uint64, name, old string) error {
	s.Helper()
	var refusal error
	s.waitUntil("the old snapshot is refused", func() error {
		var value string
		if value, refusal = client.Get(store.GetSnapshot(timestamp), s.key(name)); refusal != nil {
			return nil
		}
		require.Equal(s, old, value)
		return errors.New("it is still served")
	})
	return refusal
}

func TestGCResolvesLocksAndRefusesOldSnapshots(t *testing.T) {
	s := ownCluster(t, "m")
	store := s.txnClient(nil)
	old := s.write(store, values{"a": "old"}).CommitTS
	s.abandonSecondaries(values{"a": "two-phase", "x": "two-phase"})
	s.abandonPrewritten(values{"b": "never", "w": "never"})
	async := s.begin(s.dyingClient(isCommit), client.Optimistic, client.Async)
	s.update(async, values{"c": "async", "y": "async"})
	require.NoError(t, async.Commit(t.Context()))
	s.update(s.begin(s.dyingClient(nil), client.Pessimistic, client.TwoPhase), values{"d": "never", "z": "never"})
	require.Subset(t, s.lockedKeys(store), s.keys("x", "z"))

	safePoint := s.timestamp(store)
	reached, err := store.GC(t.Context(), safePoint)
	require.NoError(t, err)
	require.Equal(t, safePoint, reached)
	require.Empty(t, s.lockedKeys(store))

	require.ErrorContains(t, s.waitUntilCollected(store, old, "a", "old"), "GC life time is shorter than transaction duration")
	require.Equal(t, values{"a": "two-phase", "x": "two-phase", "c": "async", "y": "async"}, s.read(store.GetSnapshot(safePoint)))

	reached, err = store.GC(t.Context(), old)
	require.NoError(t, err)
	require.Equal(t, safePoint, reached, "the safe point never moves back")
}

func TestServiceSafePointHoldsBackGC(t *testing.T) {
	const service, hour = "backup", 3600
	s := ownCluster(t)
	store := s.txnClient(nil)
	placement := store.GetPDClient()
	older := s.write(store, values{"k": "older"}).CommitTS
	held := s.write(store, values{"k": "held"}).CommitTS
	s.write(store, values{"k": "new"})
	lowest, err := placement.UpdateServiceGCSafePoint(t.Context(), service, hour, held)
	require.NoError(t, err)
	require.LessOrEqual(t, lowest, held)

	require.NoError(t, s.cluster.Configure("gc_life_time", "1s"))
	require.Error(t, s.waitUntilCollected(store, older, "k", "older"))
	reached, err := store.GC(t.Context(), s.timestamp(store))
	require.NoError(t, err)
	require.Equal(t, held, reached)
	require.Equal(t, values{"k": "held"}, s.read(store.GetSnapshot(held)))

	lowest, err = placement.UpdateServiceGCSafePoint(t.Context(), "too late", hour, older)
	require.NoError(t, err)
	require.Greater(t, lowest, older, "the answer must show that the snapshot is gone")

	_, err = placement.UpdateServiceGCSafePoint(t.Context(), service, 0, 0)
	require.NoError(t, err)
	_, err = store.GC(t.Context(), s.timestamp(store))
	require.NoError(t, err)
	require.Error(t, s.waitUntilCollected(store, held, "k", "held"))
}
