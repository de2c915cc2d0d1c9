package api_test

import (
	"testing"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/stretchr/testify/require"
	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/client"
	"cribwork/tests/clients/go/internal/cluster"
)

var keyspaceKeys = []string{"a", "m", "session:1", "session:2", "z"}

// TestKeyspaces uses the same keys in two keyspaces, whose ranges split after the clients have cached them.
func TestKeyspaces(t *testing.T) {
	t.Parallel()
	nodes := cluster.ForTest(t)
	run := func(args ...string) {
		require.NoError(t, nodes.Command(nil, append(args, "--timeout", cluster.Patience.String())...))
	}
	connect := func(name string) (*rawkv.Client, error) {
		return rawkv.NewClientWithOpts(t.Context(), nodes.Endpoints(), rawkv.WithAPIVersion(kvrpcpb.APIVersion_V2), rawkv.WithKeyspace(name))
	}
	_, err := connect("shop")
	require.ErrorContains(t, err, "ENTRY_NOT_FOUND")
	run("keyspace", "create", "shop")

	var raw *rawkv.Client
	for _, name := range []string{"DEFAULT", "shop"} {
		raw, err = connect(name)
		require.NoError(t, err)
		defer raw.Close()
		store, err := txnkv.NewClient(nodes.Endpoints(), txnkv.WithAPIVersion(kvrpcpb.APIVersion_V2), txnkv.WithKeyspace(name))
		require.NoError(t, err)
		defer store.Close()

		found, _, err := raw.Scan(t.Context(), nil, nil, 10)
		require.NoError(t, err)
		require.Empty(t, found)
		txn, err := client.Begin(store, client.Optimistic, client.TwoPhase)
		require.NoError(t, err)
		require.NoError(t, txn.Insert("a", "first"))
		require.NoError(t, txn.Commit(t.Context()))
		for _, key := range []string{"m", "session:2"} {
			run("split", key, "--keyspace", name)
			run("split", key, "--keyspace", name, "--raw")
		}
		rawCallsInKeyspace(t, raw.SetAtomicForCAS(true))
		transactionsInKeyspace(t, store)
	}

	v1, err := client.ConnectRaw(nodes.Endpoints(), nil)
	require.NoError(t, err)
	defer v1.Close()
	found, _, err := v1.Scan(t.Context(), []byte("a"), []byte("z"), 10)
	require.NoError(t, err)
	require.Empty(t, found)

	run("keyspace", "delete", "shop", "--yes")
	require.ErrorContains(t, raw.Put(t.Context(), []byte("a"), []byte("late")), "keyspace shop is deleted")
	_, _, err = raw.Scan(t.Context(), nil, nil, 10)
	require.ErrorContains(t, err, "keyspace shop is deleted")
}

func rawCallsInKeyspace(t *testing.T, raw *rawkv.Client) {
	ctx, keys := t.Context(), client.Bytes(keyspaceKeys...)
	require.NoError(t, raw.BatchPut(ctx, keys, keys))
	values, err := raw.BatchGet(ctx, keys)
	require.NoError(t, err)
	require.Equal(t, keys, values)
	found, _, err := raw.Scan(ctx, nil, nil, 10)
	require.NoError(t, err)
	require.Equal(t, keys, found)
	found, _, err = raw.ReverseScan(ctx, []byte("z"), nil, 10)
	require.NoError(t, err)
	require.Equal(t, client.Bytes("session:2", "session:1", "m", "a"), found)

	// The checksum counts the prefix of each key.
	sum, err := raw.Checksum(ctx, nil, []byte("n"))
	require.NoError(t, err)
	require.Equal(t, []uint64{2, 12}, []uint64{sum.TotalKvs, sum.TotalBytes})

	_, swapped, err := raw.CompareAndSwap(ctx, keys[0], keys[0], []byte("new"))
	require.NoError(t, err)
	require.True(t, swapped)
	require.NoError(t, raw.PutWithTTL(ctx, keys[0], keys[0], 3600))
	ttl, err := raw.GetKeyTTL(ctx, keys[0])
	require.NoError(t, err)
	require.InDelta(t, 3600, *ttl, 600)

	require.NoError(t, raw.DeleteRange(ctx, []byte("b"), []byte("y")))
	found, _, err = raw.Scan(ctx, nil, nil, 10)
	require.NoError(t, err)
	require.Equal(t, client.Bytes("a", "z"), found)
}

func transactionsInKeyspace(t *testing.T, store *txnkv.Client) {
	begin := func(locking client.Locking, protocol client.Protocol) *client.Txn {
		txn, err := client.Begin(store, locking, protocol)
		require.NoError(t, err)
		return txn
	}
	late := begin(client.Optimistic, client.TwoPhase)
	for _, protocol := range client.Protocols {
		txn := begin(client.Pessimistic, protocol)
		var rows []client.Row
		for _, key := range keyspaceKeys {
			_, err := txn.GetForUpdate(key)
			require.NoError(t, err)
			require.NoError(t, txn.Put(key, string(protocol)))
			rows = append(rows, client.Row{Key: key, Value: string(protocol)})
		}
		require.NoError(t, txn.Commit(t.Context()))
		snapshot := begin(client.Optimistic, protocol).GetSnapshot()
		found, err := client.Scan(snapshot, "", "")
		require.NoError(t, err)
		require.Equal(t, rows, found)
		found, err = client.ReverseScan(snapshot, "", "zz")
		require.NoError(t, err)
		require.ElementsMatch(t, rows, found)
	}
	require.NoError(t, late.Put("m", "late"))
	err := late.Commit(t.Context())
	require.True(t, tikverr.IsErrWriteConflict(err), "%v", err)

	_, err = store.SplitRegions(t.Context(), client.Bytes("p"), false, nil)
	require.NoError(t, err)
}
