package api_test

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/tikv/client-go/v2/tikvrpc"

	"cribwork/tests/clients/go/internal/client"
	"cribwork/tests/clients/go/internal/cluster"
	"cribwork/tests/clients/go/internal/history"
)

var errAnswerLost = errors.New("the test dropped the answer")

// served reports whether a store has executed the request.
func served(response *tikvrpc.Response, err error) bool {
	if err != nil {
		return false
	}
	regionError, err := response.GetRegionError()
	return err == nil && regionError == nil
}

// decisiveCommand is the request that commits a transaction.
func decisiveCommand(protocol client.Protocol) tikvrpc.CmdType {
	if protocol == client.TwoPhase {
		return tikvrpc.CmdCommit
	}
	return tikvrpc.CmdPrewrite
}

// client-go repeats the request. By then the transaction is committed and its value overwritten.
func TestRepeatedCommitStillSucceeds(t *testing.T) {
	forEachMode(t, func(t *testing.T, locking client.Locking, protocol client.Protocol) {
		s := sharedSpace(t)
		other := s.txnClient(nil)
		var lost atomic.Bool
		store := s.txnClient(func(call client.Call) (*tikvrpc.Response, error) {
			if call.Request.Type == tikvrpc.CmdTxnHeartBeat {
				// The other client can finish an async commit only after its locks have expired.
				return nil, context.Canceled
			}
			response, err := call.Send()
			if call.Request.Type != decisiveCommand(protocol) || !served(response, err) || lost.Swap(true) {
				return response, err
			}
			overwrite, err := client.Begin(other, client.Pessimistic, client.TwoPhase)
			if assert.NoError(t, err) {
				found, err := overwrite.GetForUpdate(s.key("a"))
				assert.NoError(t, errors.Join(err, overwrite.Put(s.key("a"), found+", second"), overwrite.Commit(t.Context())))
			}
			return nil, errAnswerLost
		})
		txn := s.begin(store, locking, protocol)
		s.update(txn, values{"a": "first"})
		require.NoError(t, txn.Put(s.key("unlocked"), "first"))
		require.NoError(t, txn.Commit(t.Context()))
		require.True(t, lost.Load())
		require.Equal(t, values{"a": "first, second", "unlocked": "first"}, s.newest(other))
		s.waitForNoLocks(other)
	})
}

// If the repeat got 0, client-go would fall back to two phases and commit at another timestamp than a
// resolver that finds the async locks.
func TestRepeatedAsyncPrewriteKeepsItsMinCommitTS(t *testing.T) {
	s := sharedSpace(t, "m")
	other := s.txnClient(nil)
	var answers []uint64
	store := s.txnClient(func(call client.Call) (*tikvrpc.Response, error) {
		response, err := call.Send()
		if call.Request.Type != tikvrpc.CmdPrewrite || string(call.Request.Prewrite().Mutations[0].Key) != s.key("z") || !served(response, err) {
			return response, err
		}
		if answers = append(answers, response.Resp.(*kvrpcpb.PrewriteResponse).MinCommitTs); len(answers) > 1 {
			return response, err
		}
		assert.NoError(t, cluster.WaitUntil("the range has served a read above max_commit_ts", func() error {
			now, err := other.GetTimestamp(t.Context())
			if err != nil || now <= call.Request.Prewrite().MaxCommitTs {
				return errors.Join(err, errors.New("too early"))
			}
			_, err = client.Get(other.GetSnapshot(now), s.key("y"))
			return err
		}))
		return nil, errAnswerLost
	})
	txn := s.begin(store, client.Optimistic, client.Async)
	s.update(txn, values{"a": "new", "z": "new"})
	require.NoError(t, txn.Commit(t.Context()))
	require.NotZero(t, answers[0])
	require.Equal(t, []uint64{answers[0], answers[0]}, answers)
	require.Equal(t, client.Async, txn.Used)
	require.Equal(t, values{"a": "new", "z": "new"}, s.read(other.GetSnapshot(txn.CommitTS)))
	require.Empty(t, s.read(other.GetSnapshot(txn.CommitTS-1)))
}

// The leader takes the commit into its log while both followers are paused, and loses its lease before it
// learns the outcome. client-go takes any key error for a certain failure, so the answer must not be one.
func TestCommitInDoubtIsNotReportedAsFailed(t *testing.T) {
	const rounds, outage = 2, 2 * time.Second
	forEachProtocol(t, func(t *testing.T, protocol client.Protocol) {
		s := ownCluster(t)
		var armed atomic.Bool
		var paused sync.WaitGroup
		store := s.txnClient(func(call client.Call) (*tikvrpc.Response, error) {
			if call.Request.Type == decisiveCommand(protocol) && armed.Swap(false) {
				for _, node := range s.cluster.Nodes {
					if node.Address != call.Address && assert.NoError(t, node.Pause()) {
						paused.Go(func() {
							time.Sleep(outage)
							assert.NoError(t, node.Resume())
						})
					}
				}
			}
			return call.Send()
		})
		for round := range rounds {
			value := strconv.Itoa(round)
			// This write finds the leader and renews its lease.
			s.write(store, values{"k": "before"})
			txn := s.begin(store, client.Optimistic, protocol)
			require.NoError(t, txn.Put(s.key("k"), value))
			armed.Store(true)
			err := txn.Commit(t.Context())
			paused.Wait()
			require.False(t, armed.Load())

			switch found := s.newest(store)["k"]; history.OutcomeOfCommit(err) {
			case history.OK:
				require.Equal(t, value, found)
			case history.Failed:
				require.Equal(t, "before", found, "the commit failed with: %v", err)
			}
		}
	})
}
