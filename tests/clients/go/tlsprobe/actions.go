package main

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/tikv/client-go/v2/config"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/client"
)

// probe holds the clients and the arguments of an action.
type probe struct {
	endpoints             []string
	prefix, hidden, value string
	raw                   *rawkv.Client
	store                 *txnkv.Client
}

// An action reports the outcome of each call under test, and fails only if it cannot make those calls.
var actions = map[string]func(*probe, context.Context) error{
	"write":     (*probe).write,
	"read":      (*probe).read,
	"unbounded": (*probe).unbounded,
	"delete":    (*probe).delete,
	"abandon":   (*probe).abandon,
	"resolve":   (*probe).resolve,
	"watch":     (*probe).watch,
}

func act(name string, p *probe, security config.Security) (err error) {
	action, found := actions[name]
	if !found {
		return fmt.Errorf("there is no action %q", name)
	}
	ctx := context.Background()
	if p.raw, err = rawkv.NewClient(ctx, p.endpoints, security, fewRetries); err != nil {
		return fmt.Errorf("cannot connect: %w", err)
	}
	defer p.raw.Close()
	p.raw.SetAtomicForCAS(true)
	if p.store, err = client.ConnectTxn(p.endpoints, nil); err != nil {
		return fmt.Errorf("cannot connect for transactions: %w", err)
	}
	defer p.store.Close()
	return action(p, ctx)
}

// report prints the outcome of a call as a line of JSON, with a mark that tells it from client-go's log.
func report(call string, result any, err error) {
	outcome := map[string]any{"call": call, "result": result}
	if err != nil {
		outcome = map[string]any{"call": call, "error": err.Error()}
	}
	line, err := json.Marshal(outcome)
	if err != nil {
		panic(err)
	}
	fmt.Printf("outcome: %s\n", line)
}

// watch reads one key until the process is killed. It names each read by its start, in seconds of Unix time. All reads
// share one BatchCommands stream.
func (p *probe) watch(ctx context.Context) error {
	for range time.Tick(5 * time.Millisecond) {
		started := time.Now()
		// After a lost connection, client-go would retry for 20 s.
		limited, cancel := context.WithTimeout(ctx, time.Second)
		value, err := p.raw.Get(limited, []byte(p.prefix))
		cancel()
		report(fmt.Sprintf("%.6f", float64(started.UnixMicro())/1e6), string(value), err)
	}
	return nil
}
