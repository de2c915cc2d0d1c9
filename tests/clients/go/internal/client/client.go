// Package client connects the unmodified client-go to a cluster, and hides the differences between the two
// versions under test. The build tag v207 selects client-go v2.0.7.
package client

import (
	"context"
	"time"

	"github.com/pingcap/log"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/tikvrpc"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
)

// LockTTL is how long the locks of a dead client last. It is client-go's default for optimistic transactions;
// Configure applies it to pessimistic ones, whose default of 20 s would make the tests slow.
const LockTTL = 3 * time.Second

// Configure prepares client-go's global state; call it once, before the first connection.
func Configure(logFile string) error {
	transaction.ManagedLockTTL = uint64(LockTTL.Milliseconds())
	logger, properties, err := log.InitLogger(&log.Config{Level: "warn", File: log.FileLogConfig{Filename: logFile}})
	if err == nil {
		log.ReplaceGlobals(logger, properties)
	}
	return err
}

// Call is a request on its way from client-go to a store.
type Call struct {
	Context context.Context
	Address string
	Request *tikvrpc.Request

	timeout   time.Duration
	transport tikv.Client
}

// Send sends the request and waits for the response.
func (c Call) Send() (*tikvrpc.Response, error) {
	return c.transport.SendRequest(c.Context, c.Address, c.Request, c.timeout)
}

// Hook sees every attempt of every request, so that a test can observe it or place a fault next to it.
type Hook func(Call) (*tikvrpc.Response, error)

type hookedTransport struct {
	tikv.Client
	hook Hook
}

func (h hookedTransport) SendRequest(ctx context.Context, address string, request *tikvrpc.Request, timeout time.Duration) (*tikvrpc.Response, error) {
	return h.hook(Call{Context: ctx, Address: address, Request: request, timeout: timeout, transport: h.Client})
}

// ConnectTxn returns a transactional client. The hook may be nil.
func ConnectTxn(endpoints []string, hook Hook) (*txnkv.Client, error) {
	store, err := txnkv.NewClient(endpoints)
	if err == nil && hook != nil {
		store.SetTiKVClient(hookedTransport{store.GetTiKVClient(), hook})
	}
	return store, err
}

// ConnectRaw returns a raw client in atomic mode, which compare-and-swap needs. The hook may be nil.
func ConnectRaw(endpoints []string, hook Hook) (*rawkv.Client, error) {
	raw, err := rawkv.NewClientWithOpts(context.Background(), endpoints)
	if err != nil {
		return nil, err
	}
	if hook != nil {
		transport := tikv.NewRPCClient(tikv.WithCodec(tikv.NewCodecV1(tikv.ModeRaw)))
		rawkv.ClientProbe{Client: raw}.SetRPCClient(hookedTransport{transport, hook})
	}
	return raw.SetAtomicForCAS(true), nil
}
