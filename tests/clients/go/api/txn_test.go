package api_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/stretchr/testify/require"
	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"

	"cribwork/tests/clients/go/internal/client"
)

// forEachProtocol runs a subtest for each commit protocol.
func forEachProtocol(t *testing.T, test func(*testing.T, client.Protocol)) {
	t.Parallel()
	for _, protocol := range client.Protocols {
		t.Run(string(protocol), func(t *testing.T) { test(t, protocol) })
	}
}

// forEachMode runs a subtest for each way to lock and each commit protocol.
func forEachMode(t *testing.T, test func(*testing.T, client.Locking, client.Protocol)) {
	forEachProtocol(t, func(t *testing.T, protocol client.Protocol) {
		t.Parallel()
		for _, locking := range client.Lockings {
			t.Run(string(locking), func(t *testing.T) { test(t, locking, protocol) })
		}
	})
}

// splitsFor puts the keys a and z into two ranges, unless the protocol needs them in one.
func splitsFor(protocol client.Protocol) []string {
	if protocol == client.OnePhase {
		return nil
	}
	return []string{"m"}
}

func TestCommitIsAtomicAtItsTimestamp(t *testing.T) {
	forEachMode(t, func(t *testing.T, locking client.Locking, protocol client.Protocol) {
		s := sharedSpace(t, splitsFor(protocol)...)
		store := s.txnClient(withoutFallback)
		before := values{"a": "old", "deleted": "old", "z": "old"}
		s.write(store, before)
		s.waitForNoLocks(store)

		txn := s.begin(store, locking, protocol)
		s.update(txn, values{"a": "new", "deleted": "new", "z": "new"})
		require.NoError(t, txn.Delete(s.bytes("deleted")))
		during := s.timestamp(store)
		require.Equal(t, before, s.read(store.GetSnapshot(during)))
		require.NoError(t, txn.Commit(t.Context()))

		require.Equal(t, protocol, txn.Used)
		require.Greater(t, txn.CommitTS, during)
		require.Equal(t, values{"a": "new", "z": "new"}, s.newest(store))
		require.Equal(t, values{"a": "new", "z": "new"}, s.read(store.GetSnapshot(txn.CommitTS)))
		require.Equal(t, before, s.read(store.GetSnapshot(txn.CommitTS-1)))
		s.waitForNoLocks(store)
	})
}

// client-go marks every key of an optimistic prewrite with SKIP_PESSIMISTIC_CHECK, which must not turn off
// the check for write conflicts.
func TestFirstOptimisticCommitterWins(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, protocol client.Protocol) {
		s := sharedSpace(t, splitsFor(protocol)...)
		store := s.txnClient(nil)
		loser := s.begin(store, client.Optimistic, protocol)
		s.update(loser, values{"a": "loser", "z": "loser"})
		winner := s.write(store, values{"z": "winner"})

		var conflict *tikverr.ErrWriteConflict
		require.ErrorAs(t, loser.Commit(t.Context()), &conflict)
		require.Equal(t, s.key("z"), string(conflict.Key))
		require.Equal(t, []uint64{loser.StartTS(), winner.StartTS(), winner.CommitTS}, []uint64{conflict.StartTs, conflict.ConflictTs, conflict.ConflictCommitTs})
		require.Equal(t, values{"z": "winner"}, s.newest(store))
	})
}

func TestOptimisticLockConflictsWithAWrite(t *testing.T) {
	s := sharedSpace(t)
	store := s.txnClient(nil)
	txn := s.begin(store, client.Optimistic, client.TwoPhase)
	require.NoError(t, txn.LockKeysWithWaitTime(t.Context(), kv.LockNoWait, s.bytes("read")))
	require.NoError(t, txn.Put(s.key("written"), "loser"))
	s.write(store, values{"read": "winner"})
	require.ErrorAs(t, txn.Commit(t.Context()), new(*tikverr.ErrWriteConflict))
	require.Equal(t, values{"read": "winner"}, s.newest(store))
}

func TestInsertNeedsAnAbsentKey(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, protocol client.Protocol) {
		s := sharedSpace(t, splitsFor(protocol)...)
		store := s.txnClient(nil)
		insert := func(value string) error {
			txn := s.begin(store, client.Optimistic, protocol)
			require.NoError(t, txn.Put(s.key("a"), value))
			require.NoError(t, txn.Insert(s.key("z"), value))
			return txn.Commit(t.Context())
		}
		require.NoError(t, insert("first"))
		require.ErrorAs(t, insert("second"), new(*tikverr.ErrKeyExist))
		require.Equal(t, values{"a": "first", "z": "first"}, s.newest(store))

		deletion := s.begin(store, client.Optimistic, protocol)
		require.NoError(t, deletion.Delete(s.bytes("z")))
		require.NoError(t, deletion.Commit(t.Context()))
		require.NoError(t, insert("third"))
		require.Equal(t, values{"a": "third", "z": "third"}, s.newest(store))
	})
}

func TestCheckNotExistsWritesNothing(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, protocol client.Protocol) {
		s := sharedSpace(t, splitsFor(protocol)...)
		store := s.txnClient(withoutFallback)
		writeUnlessZExists := func(value string) (*client.Txn, error) {
			txn := s.begin(store, client.Optimistic, protocol)
			require.NoError(t, txn.Put(s.key("a"), value))
			require.NoError(t, txn.RequireAbsent(s.key("z")))
			return txn, txn.Commit(t.Context())
		}
		txn, err := writeUnlessZExists("first")
		require.NoError(t, err)
		require.Equal(t, protocol, txn.Used)
		require.NotContains(t, s.lockedKeys(store), s.key("z"))
		require.Equal(t, values{"a": "first"}, s.newest(store))

		s.write(store, values{"z": "exists"})
		_, err = writeUnlessZExists("second")
		require.ErrorAs(t, err, new(*tikverr.ErrKeyExist))
		require.Equal(t, values{"a": "first", "z": "exists"}, s.newest(store))
	})
}

func TestAssertionsAreChecked(t *testing.T) {
	s := sharedSpace(t)
	store := s.txnClient(nil)
	writeAsserting := func(assertion kv.FlagsOp) error {
		txn := s.begin(store, client.Optimistic, client.TwoPhase)
		txn.SetAssertionLevel(kvrpcpb.AssertionLevel_Strict)
		require.NoError(t, txn.GetMemBuffer().SetWithFlags(s.bytes("k"), []byte("v"), assertion))
		return txn.Commit(t.Context())
	}
	require.ErrorAs(t, writeAsserting(kv.SetAssertExist), new(*tikverr.ErrAssertionFailed))
	require.NoError(t, writeAsserting(kv.SetAssertNotExist))
	require.ErrorAs(t, writeAsserting(kv.SetAssertNotExist), new(*tikverr.ErrAssertionFailed))
	require.NoError(t, writeAsserting(kv.SetAssertExist))
}

func TestSnapshotScansSpanRangesAndPages(t *testing.T) {
	s := sharedSpace(t, "010", "020")
	store := s.txnClient(nil)
	written := values{}
	var rows []client.Row
	for i := range 30 {
		name := fmt.Sprintf("%03d", i)
		written[name] = "value " + name
		rows = append(rows, client.Row{Key: s.key(name), Value: written[name]})
	}
	snapshot := store.GetSnapshot(s.write(store, written).CommitTS)
	snapshot.SetScanBatchSize(4)
	s.write(store, values{"010": "too new", "0105": "too new"})
	s.waitForNoLocks(store)

	found, err := client.Scan(snapshot, s.key("005"), s.key("025"))
	require.NoError(t, err)
	require.Equal(t, rows[5:25], found)

	found, err = client.ReverseScan(snapshot, s.key("005"), s.key("025"))
	require.NoError(t, err)
	slices.Reverse(found)
	require.Equal(t, rows[5:25], found)

	snapshot.SetKeyOnly(true)
	found, err = client.Scan(snapshot, s.key("009"), s.key("011"))
	require.NoError(t, err)
	require.Equal(t, []client.Row{{Key: s.key("009")}, {Key: s.key("010")}}, found)
}

func TestTransactionalDeleteRange(t *testing.T) {
	s := sharedSpace(t, "c")
	store := s.txnClient(nil)
	s.write(store, values{"a": "1", "b": "2", "c": "3", "d": "4", "e": "5", "f": "6"})
	s.waitForNoLocks(store)
	_, err := store.DeleteRange(t.Context(), s.bytes("b"), s.bytes("d"), 2)
	require.NoError(t, err)
	require.NoError(t, store.UnsafeDestroyRange(t.Context(), s.bytes("e"), s.bytes("f")))
	require.Equal(t, values{"a": "1", "d": "4", "f": "6"}, s.newest(store))
}

func TestClientSplitsAndScattersRanges(t *testing.T) {
	s := ownCluster(t)
	store := s.txnClient(nil)
	regions, err := store.SplitRegions(t.Context(), client.Bytes(s.keys("h", "p")...), true, nil)
	require.NoError(t, err)
	require.Len(t, regions, 2)
	for _, region := range regions {
		require.NoError(t, store.WaitScatterRegionFinish(t.Context(), region, 0))
	}
	s.waitUntil("placement knows the new range", func() error {
		region, err := store.GetPDClient().GetRegion(t.Context(), s.bytes("k"))
		if err == nil && (string(region.Meta.StartKey) != s.key("h") || string(region.Meta.EndKey) != s.key("p")) {
			return fmt.Errorf("the key lies in %v", region.Meta)
		}
		return err
	})
}
