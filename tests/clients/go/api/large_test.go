package api_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/tikv/client-go/v2/config"
	"github.com/tikv/client-go/v2/rawkv"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"cribwork/tests/clients/go/internal/client"
)

const mebibyte = 1 << 20

// largeRows returns 20 MiB in rows that client-go asks for in one request.
func (s space) largeRows() (keys []string, values [][]byte) {
	for i := range 80 {
		keys = append(keys, s.key(fmt.Sprintf("%03d", i)))
		values = append(values, bytes.Repeat([]byte{byte(i)}, mebibyte/4))
	}
	return keys, values
}

// requireSameValues compares without printing megabytes.
func requireSameValues(t *testing.T, expected, found [][]byte, what string) {
	t.Helper()
	require.Equal(t, len(expected), len(found), "rows of %s", what)
	for i := range expected {
		require.True(t, bytes.Equal(expected[i], found[i]), "row %d of %s differs; it has %d bytes", i, what, len(found[i]))
	}
}

func TestRawAnswersOver16MiB(t *testing.T) {
	s := sharedSpace(t)
	raw := s.rawClient()
	keys, values := s.largeRows()
	for i, key := range keys {
		require.NoError(t, raw.Put(t.Context(), []byte(key), values[i]))
	}
	_, found, err := raw.Scan(t.Context(), []byte(s.prefix), []byte(s.end()), rawkv.MaxRawKVScanLimit)
	require.NoError(t, err)
	requireSameValues(t, values, found, "the scan")
	found, err = raw.BatchGet(t.Context(), client.Bytes(keys...))
	require.NoError(t, err)
	requireSameValues(t, values, found, "the batch get")
}

func TestTransactionalAnswersOver16MiB(t *testing.T) {
	s := sharedSpace(t)
	store := s.txnClient(nil)
	keys, rows := s.largeRows()
	txn := s.begin(store, client.Optimistic, client.TwoPhase)
	for i, key := range keys {
		require.NoError(t, txn.Set([]byte(key), rows[i]))
	}
	require.NoError(t, txn.Commit(t.Context()))
	s.waitForNoLocks(store)

	scanned, err := client.Scan(store.GetSnapshot(txn.CommitTS), s.prefix, s.end())
	require.NoError(t, err)
	got, err := client.BatchGet(store.GetSnapshot(txn.CommitTS), keys...)
	require.NoError(t, err)
	var fromScan, fromBatch [][]byte
	for _, row := range scanned {
		fromScan, fromBatch = append(fromScan, []byte(row.Value)), append(fromBatch, []byte(got[row.Key]))
	}
	requireSameValues(t, rows, fromScan, "the scan")
	requireSameValues(t, rows, fromBatch, "the batch get")
}

// batchStream watches the BatchCommands stream of a client.
type batchStream struct {
	grpc.ClientStream
	*batchWatch
}

type batchWatch struct {
	// callers holds up the stream until every caller is about to send, so that their commands pile up.
	callers  sync.RWMutex
	oversize atomic.Bool
	broken   atomic.Pointer[error]
}

func (s batchStream) SendMsg(message any) error {
	s.callers.RLock()
	defer s.callers.RUnlock()
	if message.(interface{ Size() int }).Size() > 16*mebibyte {
		s.oversize.Store(true)
	}
	return s.ClientStream.SendMsg(message)
}

func (s batchStream) RecvMsg(message any) error {
	err := s.ClientStream.RecvMsg(message)
	if err != nil {
		s.broken.CompareAndSwap(nil, &err)
	}
	return err
}

// client-go packs up to 128 waiting commands into one message, whatever their size.
func TestBatchMessageOver16MiB(t *testing.T) {
	s := newSpace(t, shared)
	configure(t, func(c *config.Config) { c.TiKVClient.GrpcConnectionCount = 1 })
	var watch batchWatch
	intercept := func(ctx context.Context, description *grpc.StreamDesc, connection *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
		stream, err := open(ctx, description, connection, method, options...)
		return batchStream{stream, &watch}, err
	}
	raw, err := rawkv.NewClientWithOpts(t.Context(), shared.Endpoints(), rawkv.WithGRPCDialOptions(grpc.WithChainStreamInterceptor(intercept)))
	require.NoError(t, err)
	defer raw.Close()
	require.Nil(t, s.rawGet(raw, "opens the stream"))

	keys, values := s.largeRows()
	s.waitUntil("client-go sends a message over 16 MiB", func() error {
		var puts errgroup.Group
		var started sync.WaitGroup
		watch.callers.Lock()
		for i, key := range keys {
			started.Add(1)
			puts.Go(func() error {
				started.Done()
				return raw.Put(t.Context(), []byte(key), values[i])
			})
		}
		started.Wait()
		watch.callers.Unlock()
		require.NoError(t, puts.Wait())
		if !watch.oversize.Load() {
			return errors.New("all messages were smaller")
		}
		return nil
	})
	if broken := watch.broken.Load(); broken != nil {
		t.Fatalf("the server ended the stream: %v", *broken)
	}
	for i, key := range keys {
		found, err := raw.Get(t.Context(), []byte(key))
		require.NoError(t, err)
		requireSameValues(t, values[i:i+1], [][]byte{found}, key)
	}
}
