//go:build !v207

package api_test

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/pd/client/opt"
)

// These tests use features that client-go v2.0.7 lacks.

// PD's router client looks up regions through the QueryRegion stream, and does not fall back to GetRegion.
func TestRouterClientFindsRegions(t *testing.T) {
	s := sharedSpace(t, "0010", "0020")
	raw, err := rawkv.NewClientWithOpts(t.Context(), s.cluster.Endpoints(), rawkv.WithPDOptions(opt.WithEnableRouterClient(true)))
	require.NoError(t, err)
	defer raw.Close()
	placement := raw.GetPDClient()

	s.waitUntil("placement knows both splits", func() error {
		middle, err := placement.GetRegion(t.Context(), s.bytes("0015"))
		require.NoError(t, err)
		previous, err := placement.GetPrevRegion(t.Context(), s.bytes("0015"))
		require.NoError(t, err)
		// A raw client sees the bounds in their encoded form, which begins with eight bytes of the key.
		if middle == nil || previous == nil || !bytes.HasPrefix(middle.Meta.StartKey, s.bytes("0010")) || !bytes.Equal(previous.Meta.EndKey, middle.Meta.StartKey) {
			return fmt.Errorf("the key lies in %v, behind %v", middle, previous)
		}
		byID, err := placement.GetRegionByID(t.Context(), middle.Meta.Id)
		require.NoError(t, err)
		require.NotNil(t, byID)
		require.Equal(t, middle.Meta.StartKey, byID.Meta.StartKey)
		require.NotZero(t, byID.Leader.GetStoreId())
		return nil
	})

	keys, values := s.fillRaw(raw, 30)
	_, found, err := raw.Scan(t.Context(), keys[0], []byte(s.end()), 100)
	require.NoError(t, err)
	require.Equal(t, values, found)
}

func TestReadsReturnTheCommitTimestamp(t *testing.T) {
	s := sharedSpace(t)
	store := s.txnClient(nil)
	expected := kv.NewValueEntry([]byte("v"), s.write(store, values{"k": "v"}).CommitTS)

	entry, err := store.GetSnapshot(s.timestamp(store)).Get(t.Context(), s.bytes("k"), kv.WithReturnCommitTS())
	require.NoError(t, err)
	require.Equal(t, expected, entry)
	entries, err := store.GetSnapshot(s.timestamp(store)).BatchGet(t.Context(), [][]byte{s.bytes("k")}, kv.WithReturnCommitTS())
	require.NoError(t, err)
	require.Equal(t, expected, entries[s.key("k")])
}
