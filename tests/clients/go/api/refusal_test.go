package api_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/client"
)

// The responses of raw scans and batch gets have no error field that client-go reads. A refusal in a form
// that it ignores would look like missing data.
func TestRefusedRawRequestsReturnAnError(t *testing.T) {
	unknown := rawkv.SetColumnFamily("unknown")
	for name, request := range map[string]func(space, *rawkv.Client) error{
		"get": func(s space, raw *rawkv.Client) error {
			_, err := raw.Get(s.Context(), s.bytes("k"), unknown)
			return err
		},
		"batch get": func(s space, raw *rawkv.Client) error {
			_, err := raw.BatchGet(s.Context(), [][]byte{s.bytes("k")}, unknown)
			return err
		},
		"scan": func(s space, raw *rawkv.Client) error {
			_, _, err := raw.Scan(s.Context(), s.bytes("k"), s.bytes("l"), 10, unknown)
			return err
		},
		"put": func(s space, raw *rawkv.Client) error {
			return raw.Put(s.Context(), s.bytes("k"), []byte("v"), unknown)
		},
		"batch put": func(s space, raw *rawkv.Client) error {
			return raw.BatchPut(s.Context(), [][]byte{s.bytes("k")}, client.Bytes("v"), unknown)
		},
		"delete range": func(s space, raw *rawkv.Client) error {
			return raw.DeleteRange(s.Context(), s.bytes("k"), s.bytes("l"), unknown)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := sharedSpace(t)
			raw := s.rawClient()
			require.NoError(t, raw.Put(t.Context(), s.bytes("k"), []byte("stays")))
			require.ErrorContains(t, request(s, raw), "unknown cf")
			require.Equal(t, "stays", string(s.rawGet(raw, "k")))
		})
	}
}

func TestOversizedValueIsRefusedByName(t *testing.T) {
	s := sharedSpace(t)
	raw, store := s.rawClient(), s.txnClient(nil)
	for _, size := range []int{7 * mebibyte, 17 * mebibyte} {
		value := strings.Repeat("v", size)
		require.ErrorContains(t, raw.Put(t.Context(), s.bytes("k"), []byte(value)), "value", "%d bytes", size)
		require.Nil(t, s.rawGet(raw, "k"))

		txn := s.begin(store, client.Optimistic, client.TwoPhase)
		require.NoError(t, txn.Put(s.key("k"), value))
		require.ErrorContains(t, txn.Commit(t.Context()), "value", "%d bytes", size)
		require.Empty(t, s.newest(store))
	}
}

// The batch names one key many times, which makes an answer over the limit of 320 MiB from little data.
func TestOversizedAnswerIsRefusedByName(t *testing.T) {
	s := sharedSpace(t)
	raw := s.rawClient()
	require.NoError(t, raw.Put(t.Context(), s.bytes("k"), make([]byte, mebibyte)))
	_, err := raw.BatchGet(t.Context(), slices.Repeat([][]byte{s.bytes("k")}, 400))
	require.ErrorContains(t, err, "the answer would exceed")
}

// Cribwork lacks this isolation level. Serving it as another one would hide the conflicts that it reports.
func TestRCCheckTSIsRefusedByName(t *testing.T) {
	s := sharedSpace(t)
	store := s.txnClient(nil)
	snapshot := store.GetSnapshot(s.write(store, values{"k": "v"}).CommitTS)
	snapshot.SetIsolationLevel(txnkv.RCCheckTS)
	_, err := client.Get(snapshot, s.key("k"))
	require.ErrorContains(t, err, "RCCheckTS")
	_, err = client.BatchGet(snapshot, s.key("k"))
	require.ErrorContains(t, err, "RCCheckTS")
	_, err = client.Scan(snapshot, s.prefix, s.end())
	require.ErrorContains(t, err, "RCCheckTS")
}
