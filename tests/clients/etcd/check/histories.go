// Records concurrent calls of clientv3 until standard input is closed, while the caller injects faults.

package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

const (
	callersPerNode = 3
	// All callers start at multiples of this, so that their calls overlap and the history stays short.
	callPeriod = 25 * time.Millisecond
	// A call may outlast a pause of its node, which then must not answer from its old state.
	callTimeout  = 3 * time.Second
	reportPeriod = 100 * time.Millisecond
	// The history ends with the first put of this key.
	endKey = "end"
)

// counts is the line that tells the caller how far the run is. The lists have one number for each endpoint.
type counts struct {
	Writes []int `json:"writes"`
	Reads  []int `json:"reads"`
	Holds  int   `json:"holds"`
}

type recorder struct {
	started time.Time
	mutex   sync.Mutex
	history history
	counts  counts
}

// now is on the monotonic clock, which the servers on this host share.
func (r *recorder) now() time.Duration { return time.Since(r.started) }

func histories(arguments []string) error {
	flags := flag.NewFlagSet("histories", flag.ContinueOnError)
	endpoints := flags.String("endpoints", "", "the nodes, separated by commas. They must run on this host")
	seed := flags.Uint64("seed", 1, "selects the calls")
	if err := parse(flags, arguments, "endpoints"); err != nil {
		return err
	}
	// Each client stays with one node, so that a deposed leader keeps getting calls.
	var clients []*clientv3.Client
	for endpoint := range strings.SplitSeq(*endpoints, ",") {
		reconnect := backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.5, MaxDelay: 250 * time.Millisecond}
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{
			grpc.WithNoProxy(), grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: callTimeout}),
		}})
		if err != nil {
			return err
		}
		defer client.Close()
		clients = append(clients, client)
	}
	running, end := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		end()
	}()
	r := &recorder{started: time.Now(), counts: counts{Writes: make([]int, len(clients)), Reads: make([]int, len(clients))}}
	if err := r.record(running, clients, *seed); err != nil {
		return err
	}
	h := &r.history
	unanswered := 0
	for _, call := range h.calls {
		if call.outcome != answered {
			unanswered++
		}
	}
	fmt.Printf("%d calls (%d writes without an answer), %d events, %d watchers, %d holds of the mutex\n",
		len(h.calls), unanswered, len(h.log), len(h.watches), len(h.holds))
	if err := h.check(); err != nil {
		return err
	}
	fmt.Println("the history is valid")
	return nil
}

func (r *recorder) record(running context.Context, clients []*clientv3.Client, seed uint64) error {
	watching, endWatches := context.WithCancel(context.Background())
	defer endWatches()
	first, cancel := context.WithTimeout(running, patience)
	defer cancel()
	if response, err := clients[0].Get(first, endKey); err != nil {
		return fmt.Errorf("the first read failed: %w", err)
	} else if response.Header.Revision != 1 {
		return fmt.Errorf("the servers are at revision %d: start them without data", response.Header.Revision)
	}
	var callers, watchers sync.WaitGroup
	r.history.watches = make([][]batch, len(clients))
	failures := make([]error, len(clients))
	for node, client := range clients {
		watchers.Go(func() { r.history.watches[node], failures[node] = watchToEnd(watching, client) })
		for i := range callersPerNode + 1 {
			id := node*(callersPerNode+1) + i
			random := rand.New(rand.NewPCG(seed, uint64(id)))
			if i < callersPerNode {
				callers.Go(func() { r.call(running, client, node, id, random) })
			} else {
				callers.Go(func() { r.lock(running, client, random) })
			}
		}
	}
	for running.Err() == nil {
		time.Sleep(reportPeriod)
		r.mutex.Lock()
		line, _ := json.Marshal(r.counts)
		r.mutex.Unlock()
		fmt.Printf("%s\n", line)
	}
	// Closing a client ends the calls that have no deadline, such as the clean-up of a mutex.
	defer time.AfterFunc(patience, func() {
		for _, client := range clients {
			client.Close()
		}
	}).Stop()
	callers.Wait()
	for _, client := range clients {
		for _, err := client.Put(watching, endKey, ""); err != nil; _, err = client.Put(watching, endKey, "") {
			if client.Ctx().Err() != nil {
				return fmt.Errorf("%s accepts no write at the end: %w", client.Endpoints()[0], err)
			}
			time.Sleep(callPeriod)
		}
	}
	watchers.Wait()
	replay, err := watchToEnd(watching, clients[0])
	r.history.log = eventsOf(replay)
	return errors.Join(append(failures, err)...)
}

// watchToEnd watches all keys from the first revision, and asks for progress meanwhile. clientv3 resumes the watch
// when it loses its connection.
func watchToEnd(ctx context.Context, client *clientv3.Client) (batches []batch, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	responses := client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(1), clientv3.WithPrevKV())
	go func() {
		for ctx.Err() == nil {
			time.Sleep(reportPeriod)
			// A lost request only means one notification less.
			_ = client.RequestProgress(ctx)
		}
	}()
	for response := range responses {
		if err = response.Err(); err != nil {
			break
		}
		received := batch{revision: response.Header.Revision}
		for _, e := range response.Events {
			received.events = append(received.events, event{string(e.Kv.Key), e.Type == mvccpb.Event_DELETE, entryOf(e.Kv), entryOf(e.PrevKv)})
		}
		if last := slices.IndexFunc(received.events, func(e event) bool { return e.key == endKey }); last >= 0 {
			received.events = received.events[:last+1]
			return append(batches, received), nil
		}
		batches = append(batches, received)
	}
	return nil, fmt.Errorf("the watch on %s ended before the last event: %v", client.Endpoints()[0], err)
}

func entryOf(pairs ...*mvccpb.KeyValue) entry {
	if len(pairs) == 0 {
		return entry{}
	}
	pair := pairs[0]
	return entry{string(pair.GetValue()), pair.GetCreateRevision(), pair.GetModRevision(), pair.GetVersion()}
}

func (r *recorder) call(running context.Context, client *clientv3.Client, node, id int, random *rand.Rand) {
	// The revisions that this caller has last seen, for its comparisons.
	var seen [registers]int64
	for number := 0; running.Err() == nil; number++ {
		time.Sleep(callPeriod - r.now()%callPeriod)
		c := call{caller: id, register: random.IntN(registers), value: fmt.Sprintf("%d.%d", id, number)}
		c.kind = []kind{getCall, getCall, getCall, putCall, putCall, swapCall, swapCall, deleteCall}[random.IntN(8)]
		c.expected, c.sent = seen[c.register], r.now()
		err := c.make(client)
		c.returned = r.now()
		switch {
		case err == nil && c.wrote && c.kind != deleteCall:
			seen[c.register] = c.revision
		case err == nil:
			seen[c.register] = c.before.modified
		case c.kind == getCall:
			continue
		case errors.Is(err, rpctypes.ErrNoLeader):
			c.outcome = refused
		default:
			c.outcome = unknown
		}
		r.mutex.Lock()
		r.history.calls = append(r.history.calls, c)
		if c.wrote {
			r.counts.Writes[node]++
		} else if err == nil {
			r.counts.Reads[node]++
		}
		r.mutex.Unlock()
	}
}

// make sends the call, and fills in its answer unless it fails.
func (c *call) make(client *clientv3.Client) error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	key := registerKey(c.register)
	operation := clientv3.OpPut(key, c.value, clientv3.WithPrevKV())
	switch c.kind {
	case getCall:
		operation = clientv3.OpGet(key)
	case deleteCall:
		operation = clientv3.OpDelete(key, clientv3.WithPrevKV())
	case swapCall:
		unchanged := clientv3.Compare(clientv3.ModRevision(key), "=", c.expected)
		operation = clientv3.OpTxn([]clientv3.Cmp{unchanged}, []clientv3.Op{operation}, []clientv3.Op{clientv3.OpGet(key)})
	}
	response, err := client.Do(ctx, operation)
	if err != nil {
		return err
	}
	switch c.kind {
	case getCall:
		c.revision, c.before = response.Get().Header.Revision, entryOf(response.Get().Kvs...)
	case putCall:
		c.revision, c.before, c.wrote = response.Put().Header.Revision, entryOf(response.Put().PrevKv), true
	case deleteCall:
		deletion := response.Del()
		c.revision, c.before, c.wrote = deletion.Header.Revision, entryOf(deletion.PrevKvs...), deletion.Deleted > 0
	case swapCall:
		txn := response.Txn()
		c.revision, c.before, c.wrote = txn.Header.Revision, entryOf(txn.Responses[0].GetResponseRange().GetKvs()...), txn.Succeeded
		if txn.Succeeded {
			c.before = entryOf(txn.Responses[0].GetResponsePut().GetPrevKv())
		}
	}
	return nil
}
