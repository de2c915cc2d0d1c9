package api_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/client"
	"cribwork/tests/clients/go/internal/cluster"
)

// space is the part of a cluster's keys that one test uses.
type space struct {
	*testing.T
	cluster *cluster.Cluster
	prefix  string
}

var spaceCount atomic.Int64

// newSpace splits the test's keys into ranges at the given names.
//
// Without cluster.KeyPrefix, the prefix is so short that a split of the transactional keys also separates raw
// keys with names of four bytes.
func newSpace(t *testing.T, c *cluster.Cluster, splits ...string) space {
	s := space{t, c, fmt.Sprintf("%s%03d/", cluster.KeyPrefix, spaceCount.Add(1))}
	require.NoError(t, c.Split(s.keys(splits...)...))
	return s
}

// sharedSpace makes the test parallel and gives it keys in the shared cluster.
func sharedSpace(t *testing.T, splits ...string) space {
	t.Parallel()
	return newSpace(t, shared, splits...)
}

// ownCluster makes the test parallel and gives it a cluster of its own.
func ownCluster(t *testing.T, splits ...string) space {
	t.Parallel()
	return newSpace(t, cluster.ForTest(t), splits...)
}

func (s space) key(name string) string { return s.prefix + name }

func (s space) bytes(name string) []byte { return []byte(s.key(name)) }

func (s space) keys(names ...string) (keys []string) {
	for _, name := range names {
		keys = append(keys, s.key(name))
	}
	return keys
}

// end lies behind every key of the test.
func (s space) end() string { return s.key("~") }

func (s space) rawClient() *rawkv.Client {
	s.Helper()
	raw, err := client.ConnectRaw(s.cluster.Endpoints(), nil)
	require.NoError(s, err)
	s.Cleanup(func() { raw.Close() })
	return raw
}

func (s space) txnClient(hook client.Hook) *txnkv.Client {
	s.Helper()
	store, err := client.ConnectTxn(s.cluster.Endpoints(), hook)
	require.NoError(s, err)
	s.Cleanup(func() { store.Close() })
	return store
}

func (s space) waitUntil(what string, condition func() error) {
	s.Helper()
	require.NoError(s, cluster.WaitUntil(what, condition))
}

// values maps names in the test's space to values.
type values map[string]string

func (s space) begin(store *txnkv.Client, locking client.Locking, protocol client.Protocol) *client.Txn {
	s.Helper()
	txn, err := client.Begin(store, locking, protocol)
	require.NoError(s, err)
	return txn
}

// update reads the keys for update, in order, and buffers their new values.
func (s space) update(txn *client.Txn, rows values) {
	s.Helper()
	for _, name := range slices.Sorted(maps.Keys(rows)) {
		_, err := txn.GetForUpdate(s.key(name))
		require.NoError(s, err)
		require.NoError(s, txn.Put(s.key(name), rows[name]))
	}
}

// write commits the values in one transaction.
func (s space) write(store *txnkv.Client, rows values) *client.Txn {
	s.Helper()
	txn := s.begin(store, client.Optimistic, client.TwoPhase)
	for name, value := range rows {
		require.NoError(s, txn.Put(s.key(name), value))
	}
	require.NoError(s, txn.Commit(s.Context()))
	return txn
}

func (s space) timestamp(store *txnkv.Client) uint64 {
	s.Helper()
	timestamp, err := store.GetTimestamp(s.Context())
	require.NoError(s, err)
	return timestamp
}

// read returns everything that the snapshot holds in the test's space.
func (s space) read(snapshot *txnkv.KVSnapshot) values {
	s.Helper()
	rows, err := client.Scan(snapshot, s.prefix, s.end())
	require.NoError(s, err)
	found := values{}
	for _, row := range rows {
		found[strings.TrimPrefix(row.Key, s.prefix)] = row.Value
	}
	return found
}

// newest returns everything that the test's space holds now.
func (s space) newest(store *txnkv.Client) values {
	s.Helper()
	return s.read(store.GetSnapshot(s.timestamp(store)))
}

func (s space) lockedKeys(store *txnkv.Client) []string {
	s.Helper()
	keys, err := client.LockedKeys(store, s.prefix, s.end())
	require.NoError(s, err)
	return keys
}

// waitForNoLocks waits for what client-go does in the background: secondary commits and rollbacks.
func (s space) waitForNoLocks(store *txnkv.Client) {
	s.Helper()
	s.waitUntil("no key is locked", func() error {
		if keys := s.lockedKeys(store); len(keys) > 0 {
			return fmt.Errorf("locked: %v", keys)
		}
		return nil
	})
}
