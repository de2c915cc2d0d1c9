package api_test

import (
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/oracle"
	"github.com/tikv/client-go/v2/tikvrpc"
	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/client"
)

// readEveryWay reads the keys a and z by Get, BatchGet and Scan, each from a new snapshot, because a
// snapshot caches what it has read.
func (s space) readEveryWay(expected values, snapshot func() *txnkv.KVSnapshot) {
	s.Helper()
	batch, err := client.BatchGet(snapshot(), s.keys("a", "z")...)
	require.NoError(s, err)
	for _, name := range []string{"a", "z"} {
		value, err := client.Get(snapshot(), s.key(name))
		require.NoError(s, err)
		require.Equal(s, expected[name], value, "Get %s", name)
		require.Equal(s, expected[name], batch[s.key(name)], "BatchGet %s", name)
	}
	require.Equal(s, expected, s.read(snapshot()))
}

// servers records which stores have served the requests that match.
type servers struct {
	matches   func(*tikvrpc.Request) bool
	addresses sync.Map
}

func (s *servers) hook(call client.Call) (*tikvrpc.Response, error) {
	matches := s.matches(call.Request)
	response, err := call.Send()
	if matches && served(response, err) {
		s.addresses.Store(call.Address, true)
	}
	return response, err
}

// atLeastTwo implies that a follower was among them, if they served one range under one leader.
func (s *servers) atLeastTwo() error {
	count := 0
	for range s.addresses.Range {
		count++
	}
	if count < 2 {
		return errors.New("fewer than two stores have served such a read")
	}
	return nil
}

func TestReplicaReadsSeeTheNewestCommit(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, protocol client.Protocol) {
		s := sharedSpace(t, splitsFor(protocol)...)
		followers := servers{matches: func(request *tikvrpc.Request) bool {
			return request.ReplicaRead && request.Type == tikvrpc.CmdGet && string(request.Get().Key) == s.key("a")
		}}
		store := s.txnClient(followers.hook)
		round := 0
		s.waitUntil("followers serve reads", func() error {
			for _, replicas := range []kv.ReplicaReadType{kv.ReplicaReadFollower, kv.ReplicaReadMixed, kv.ReplicaReadPreferLeader} {
				round++
				written := values{"a": strconv.Itoa(round), "z": strconv.Itoa(round)}
				txn := s.begin(store, client.Optimistic, protocol)
				s.update(txn, written)
				require.NoError(t, txn.Commit(t.Context()))
				s.readEveryWay(written, func() *txnkv.KVSnapshot {
					snapshot := store.GetSnapshot(s.timestamp(store))
					snapshot.SetReplicaRead(replicas)
					return snapshot
				})
			}
			return followers.atLeastTwo()
		})
	})
}

func TestStaleReadsSeeTheirSnapshot(t *testing.T) {
	s := sharedSpace(t, "m")
	replicas := servers{matches: func(request *tikvrpc.Request) bool {
		return request.StaleRead && request.Type == tikvrpc.CmdGet && string(request.Get().Key) == s.key("a")
	}}
	store := s.txnClient(replicas.hook)
	versions := map[uint64]values{s.timestamp(store): {}}
	for _, value := range []string{"first", "second"} {
		written := values{"a": value, "z": value}
		versions[s.write(store, written).CommitTS] = written
	}
	s.waitUntil("followers serve stale reads", func() error {
		for timestamp, expected := range versions {
			s.readEveryWay(expected, func() *txnkv.KVSnapshot {
				snapshot := store.GetSnapshot(timestamp)
				snapshot.SetReplicaRead(kv.ReplicaReadMixed)
				snapshot.SetIsStalenessReadOnly(true)
				return snapshot
			})
		}
		return replicas.atLeastTwo()
	})
}

func TestSafeTimestampForStaleReadsAdvances(t *testing.T) {
	s := sharedSpace(t)
	store := s.txnClient(nil)
	committed := s.write(store, values{"a": "1"}).CommitTS
	s.waitUntil("the safe timestamp passes the commit", func() error {
		if safe := store.GetMinSafeTS(oracle.GlobalTxnScope); safe < committed || safe > s.timestamp(store) {
			return errors.New("it is " + strconv.FormatUint(safe, 10))
		}
		return nil
	})
}

func TestReadCommittedIgnoresLocks(t *testing.T) {
	s := sharedSpace(t, "m")
	var statusChecks atomic.Int64
	store := s.txnClient(func(call client.Call) (*tikvrpc.Response, error) {
		if call.Request.Type == tikvrpc.CmdCheckTxnStatus {
			statusChecks.Add(1)
		}
		return call.Send()
	})
	committed := values{"a": "committed", "z": "committed"}
	s.write(store, committed)
	s.abandonPrewritten(values{"a": "uncommitted", "z": "uncommitted"})
	s.readEveryWay(committed, func() *txnkv.KVSnapshot {
		snapshot := store.GetSnapshot(s.timestamp(store))
		snapshot.SetIsolationLevel(txnkv.RC)
		return snapshot
	})
	require.Zero(t, statusChecks.Load(), "the reader was told of a lock")
}
