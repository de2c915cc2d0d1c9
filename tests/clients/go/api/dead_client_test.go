package api_test

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/stretchr/testify/require"
	"github.com/tikv/client-go/v2/tikvrpc"
	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/client"
)

// dyingClient returns a client that never ends or prolongs a transaction, as if it had died. It also drops
// the requests for which drops, if given, returns true. client-go does not repeat a cancelled request.
func (s space) dyingClient(drops func(*tikvrpc.Request) bool) *txnkv.Client {
	cleanup := []tikvrpc.CmdType{tikvrpc.CmdBatchRollback, tikvrpc.CmdPessimisticRollback, tikvrpc.CmdTxnHeartBeat}
	return s.txnClient(func(call client.Call) (*tikvrpc.Response, error) {
		if slices.Contains(cleanup, call.Request.Type) || drops != nil && drops(call.Request) {
			return nil, context.Canceled
		}
		return withoutFallback(call)
	})
}

// withoutFallback gives an async or one-phase commit a minute before it falls back to two phases. client-go allows 2 s,
// which a busy machine can exceed.
func withoutFallback(call client.Call) (*tikvrpc.Response, error) {
	if call.Request.Type == tikvrpc.CmdPrewrite && call.Request.Prewrite().MaxCommitTs != 0 {
		call.Request.Prewrite().MaxCommitTs += 60_000 << 18
	}
	return call.Send()
}

func isCommit(request *tikvrpc.Request) bool { return request.Type == tikvrpc.CmdCommit }

// abandonPrewritten leaves the locks of a two-phase transaction that never commits.
func (s space) abandonPrewritten(rows values) {
	s.Helper()
	txn := s.begin(s.dyingClient(isCommit), client.Optimistic, client.TwoPhase)
	s.update(txn, rows)
	require.Error(s, txn.Commit(s.Context()))
}

// abandonSecondaries commits a two-phase transaction and leaves its keys outside the primary's range locked.
func (s space) abandonSecondaries(rows values) *client.Txn {
	s.Helper()
	primary := s.key(slices.Min(slices.Collect(maps.Keys(rows))))
	store := s.dyingClient(func(request *tikvrpc.Request) bool {
		return isCommit(request) && string(request.Commit().Keys[0]) != primary
	})
	txn := s.begin(store, client.Optimistic, client.TwoPhase)
	s.update(txn, rows)
	require.NoError(s, txn.Commit(s.Context()))
	return txn
}

func TestWriterRollsBackADeadClientsPrewrite(t *testing.T) {
	s := sharedSpace(t, "m")
	store := s.txnClient(nil)
	s.abandonPrewritten(values{"a": "dead", "z": "dead"})
	require.Equal(t, s.keys("a", "z"), s.lockedKeys(store))
	require.Empty(t, s.newest(store))
	s.write(store, values{"z": "alive"})
	require.Equal(t, values{"z": "alive"}, s.newest(store))
	s.waitForNoLocks(store)
}

func TestReaderFinishesADeadClientsCommit(t *testing.T) {
	s := sharedSpace(t, "m")
	store := s.txnClient(nil)
	txn := s.abandonSecondaries(values{"a": "dead", "z": "dead"})
	require.Equal(t, s.keys("z"), s.lockedKeys(store))
	require.Empty(t, s.read(store.GetSnapshot(txn.CommitTS-1)))
	require.Equal(t, values{"a": "dead", "z": "dead"}, s.read(store.GetSnapshot(txn.CommitTS)))
	s.waitForNoLocks(store)
}

func TestAsyncCommitOfADeadClientKeepsItsTimestamp(t *testing.T) {
	s := sharedSpace(t, "m")
	store := s.txnClient(nil)
	txn := s.begin(s.dyingClient(isCommit), client.Optimistic, client.Async)
	s.update(txn, values{"a": "dead", "z": "dead"})
	require.NoError(t, txn.Commit(t.Context()))
	require.Equal(t, values{"a": "dead", "z": "dead"}, s.read(store.GetSnapshot(txn.CommitTS)))
	require.Empty(t, s.read(store.GetSnapshot(txn.CommitTS-1)))
}

func TestIncompleteAsyncCommitIsRolledBack(t *testing.T) {
	s := sharedSpace(t, "m")
	store := s.txnClient(nil)
	prewritten := make(chan struct{})
	var once sync.Once
	dying := s.txnClient(func(call client.Call) (*tikvrpc.Response, error) {
		switch request := call.Request; {
		case request.Type == tikvrpc.CmdGet:
			return call.Send()
		case request.Type == tikvrpc.CmdPrewrite && string(request.Prewrite().Mutations[0].Key) == s.key("a"):
			response, err := call.Send()
			if err == nil && response.Resp.(*kvrpcpb.PrewriteResponse).RegionError == nil {
				once.Do(func() { close(prewritten) })
			}
			return response, err
		}
		<-prewritten
		return nil, context.Canceled
	})
	txn := s.begin(dying, client.Optimistic, client.Async)
	s.update(txn, values{"a": "dead", "z": "dead"})
	require.Error(t, txn.Commit(t.Context()))
	require.Equal(t, s.keys("a"), s.lockedKeys(store))
	require.Empty(t, s.newest(store))
	s.waitForNoLocks(store)
}

// client-go leaves a CheckNotExists key out of the secondaries of an async commit, so no resolver would
// find a lock on it.
func TestDeadAsyncCommitLeavesACheckedKeyFree(t *testing.T) {
	s := sharedSpace(t, "m")
	store := s.txnClient(nil)
	txn := s.begin(s.dyingClient(isCommit), client.Optimistic, client.Async)
	s.update(txn, values{"a": "dead"})
	require.NoError(t, txn.RequireAbsent(s.key("z")))
	require.NoError(t, txn.Commit(t.Context()))
	require.NotContains(t, s.lockedKeys(store), s.key("z"))
	s.write(store, values{"z": "alive"})
	require.Equal(t, values{"a": "dead", "z": "alive"}, s.newest(store))
}

// Newer versions of client-go remove such locks by a PessimisticRollback without keys, and try again at once.
func TestDeadClientsPessimisticLocksAreRemoved(t *testing.T) {
	const maxRollbacks = 20
	s := sharedSpace(t, "m")
	s.update(s.begin(s.dyingClient(nil), client.Pessimistic, client.TwoPhase), values{"a": "dead", "y": "dead", "z": "dead"})
	var rollbacks atomic.Int64
	store := s.txnClient(func(call client.Call) (*tikvrpc.Response, error) {
		if call.Request.Type == tikvrpc.CmdPessimisticRollback && rollbacks.Add(1) > maxRollbacks {
			return nil, context.Canceled
		}
		return call.Send()
	})
	txn := s.begin(store, client.Pessimistic, client.TwoPhase)
	s.update(txn, values{"y": "alive", "z": "alive"})
	require.NoError(t, txn.Commit(t.Context()))
	require.LessOrEqual(t, rollbacks.Load(), int64(maxRollbacks))
	require.Equal(t, values{"y": "alive", "z": "alive"}, s.newest(store))
}
