package api_test

import (
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/tikv/client-go/v2/config"
	"github.com/tikv/client-go/v2/tikvrpc"

	"cribwork/tests/clients/go/internal/client"
	"cribwork/tests/clients/go/internal/cluster"
)

// configure changes client-go's global configuration until the test ends. The test must not be parallel.
func configure(t *testing.T, change func(*config.Config)) { t.Cleanup(config.UpdateGlobal(change)) }

// roundTrip writes and reads through both APIs.
func (s space) roundTrip(value string) {
	s.Helper()
	raw, store := s.rawClient(), s.txnClient(nil)
	require.NoError(s, raw.Put(s.Context(), s.bytes("a"), []byte("before")))
	// Compare-and-swap is a unary call; the others go through BatchCommands.
	_, swapped, err := raw.CompareAndSwap(s.Context(), s.bytes("a"), []byte("before"), []byte(value))
	require.NoError(s, err)
	require.True(s, swapped)
	require.Equal(s, value, string(s.rawGet(raw, "a")))
	s.write(store, values{"a": value, "z": value})
	require.Equal(s, values{"a": value, "z": value}, s.newest(store))
}

func TestGzipCompression(t *testing.T) {
	configure(t, func(c *config.Config) { c.TiKVClient.GrpcCompressionType = "gzip" })
	newSpace(t, shared, "m").roundTrip(strings.Repeat("compressible ", 1000))
}

func TestUnaryCallsWithoutBatching(t *testing.T) {
	configure(t, func(c *config.Config) { c.TiKVClient.MaxBatchSize = 0 })
	newSpace(t, shared, "m").roundTrip("unary")
}

// With forwarding enabled, client-go asks a follower to pass requests on to a leader that it cannot reach.
// Here the leader is dead, so the client has to give up forwarding and find the new one.
func TestForwardingClientSurvivesTheLeadersDeath(t *testing.T) {
	configure(t, func(c *config.Config) { c.EnableForwarding = true })
	s := newSpace(t, cluster.ForTest(t))
	var leader atomic.Value
	store := s.txnClient(func(call client.Call) (*tikvrpc.Response, error) {
		if call.Request.Type == tikvrpc.CmdCommit {
			leader.Store(call.Address)
		}
		return call.Send()
	})
	s.write(store, values{"a": "before"})
	for _, node := range s.cluster.Nodes {
		if node.Address == leader.Load() {
			require.NoError(t, node.Kill())
		}
	}
	s.waitUntil("there are timestamps", func() error {
		_, err := store.GetTimestamp(t.Context())
		return err
	})
	s.write(store, values{"z": "after"})
	require.Equal(t, values{"a": "before", "z": "after"}, s.newest(store))
}

// The hook sends each request as client-go does when it cannot reach the leader: to another store, with the
// leader's address in the metadata tikv-forwarded-host.
func TestForwardedRequestsReachTheLeader(t *testing.T) {
	s := sharedSpace(t, "m")
	store := s.txnClient(func(call client.Call) (*tikvrpc.Response, error) {
		forwarded := *call.Request
		forwarded.ForwardedHost, call.Request = call.Address, &forwarded
		for _, address := range s.cluster.Endpoints() {
			if address != forwarded.ForwardedHost {
				call.Address = address
			}
		}
		return call.Send()
	})
	s.write(store, values{"a": "forwarded", "z": "forwarded"})
	require.Equal(t, values{"a": "forwarded", "z": "forwarded"}, s.newest(store))
}
