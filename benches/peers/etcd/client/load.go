// Closed loops of reads and writes.

package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// fill writes transactions of at most this many keys and, unless one value is larger, bytes.
	fillKeysMax  = 100
	fillBytesMax = 64 << 10
	errorPause   = 20 * time.Millisecond
)

func key(number int) string { return fmt.Sprintf("%s%014d", *prefix, number) }

// value is random, so that no store gains by compressing it.
func value() string {
	bytes := make([]byte, 0, *valueBytes+8)
	for len(bytes) < *valueBytes {
		bytes = binary.LittleEndian.AppendUint64(bytes, rand.Uint64())
	}
	return string(bytes[:*valueBytes])
}

// operation makes one request. Workers are numbered from 0.
type operation func(ctx context.Context, client *clientv3.Client, worker int) error

// loop repeats an operation in every worker while `more` holds. A failed operation is repeated, within its latency.
func loop(clients []*clientv3.Client, more func(worker int, elapsed time.Duration) bool, do operation) (report, error) {
	// A deadline for each request would cost both sides a timer.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	hung := time.AfterFunc(patience, cancel)
	defer hung.Stop()
	var running sync.WaitGroup
	var failures atomic.Int64
	latencies := make([][]time.Duration, *workers)
	started := time.Now()
	for worker := range *workers {
		running.Go(func() {
			client := clients[worker%len(clients)]
			for more(worker, time.Since(started)) {
				sent := time.Now()
				for err := do(ctx, client, worker); err != nil; err = do(ctx, client, worker) {
					if failures.Add(1) == 1 {
						log.Println("the first error:", err)
					}
					if time.Sleep(errorPause); time.Since(sent) > patience || ctx.Err() != nil {
						cancel()
						return
					}
				}
				latencies[worker] = append(latencies[worker], time.Since(sent))
				if worker == 0 {
					hung.Reset(patience)
				}
			}
		})
	}
	running.Wait()
	elapsed, all := time.Since(started), slices.Concat(latencies...)
	if ctx.Err() != nil {
		return nil, fmt.Errorf("a request did not succeed in %v", patience)
	}
	return newReport(len(all), int(failures.Load()), elapsed, all), nil
}

func timed(_ int, elapsed time.Duration) bool { return elapsed < *duration }

// fill writes every key, and checks their number.
func fill(c *cluster) (report, error) { return fillWith(c) }

func fillWith(c *cluster, options ...clientv3.OpOption) (report, error) {
	clients, err := c.clients()
	if err != nil {
		return nil, err
	}
	batch := min(max(fillBytesMax/(*valueBytes+1), 1), fillKeysMax)
	var taken atomic.Int64
	first := make([]int, *workers)
	take := func(worker int, _ time.Duration) bool {
		first[worker] = int(taken.Add(int64(batch))) - batch
		return first[worker] < *keys
	}
	result, err := loop(clients, take, func(ctx context.Context, client *clientv3.Client, worker int) error {
		var puts []clientv3.Op
		for number := first[worker]; number < min(first[worker]+batch, *keys); number++ {
			puts = append(puts, clientv3.OpPut(key(number), value(), options...))
		}
		_, err := client.Txn(ctx).Then(puts...).Commit()
		return err
	})
	if err != nil {
		return nil, err
	}
	_, err = revisions(clients[0])
	return result, err
}

// revisions returns the mod revision of every key.
func revisions(client *clientv3.Client) (revisions []int64, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	response, err := client.Get(ctx, key(0), clientv3.WithRange(key(*keys)), clientv3.WithKeysOnly())
	if err != nil {
		return nil, err
	}
	if len(response.Kvs) != *keys {
		return nil, fmt.Errorf("%d of %d keys exist", len(response.Kvs), *keys)
	}
	for _, pair := range response.Kvs {
		revisions = append(revisions, pair.ModRevision)
	}
	return revisions, nil
}

func put(c *cluster) (report, error) {
	clients, err := c.clients()
	if err != nil {
		return nil, err
	}
	return loop(clients, timed, func(ctx context.Context, client *clientv3.Client, _ int) error {
		_, err := client.Put(ctx, key(rand.IntN(*keys)), value())
		return err
	})
}

// swap updates keys as kube-apiserver does: put if the mod revision is unchanged, else get. No workers share a key.
func swap(c *cluster) (report, error) {
	if *keys < *workers {
		return nil, errors.New("swap needs a key for each worker")
	}
	clients, err := c.clients()
	if err != nil {
		return nil, err
	}
	known, err := revisions(clients[0])
	if err != nil {
		return nil, err
	}
	return loop(clients, timed, func(ctx context.Context, client *clientv3.Client, worker int) error {
		number := worker + *workers*rand.IntN(*keys / *workers)
		name := key(number)
		unchanged := clientv3.Compare(clientv3.ModRevision(name), "=", known[number])
		response, err := client.Txn(ctx).If(unchanged).Then(clientv3.OpPut(name, value())).Else(clientv3.OpGet(name)).Commit()
		if err != nil {
			return err
		}
		if response.Succeeded {
			known[number] = response.Header.Revision
			return nil
		}
		for _, pair := range response.Responses[0].GetResponseRange().GetKvs() {
			known[number] = pair.ModRevision
		}
		return errors.New("a comparison failed")
	})
}

func get(c *cluster) (report, error) {
	clients, err := c.clients()
	if err != nil {
		return nil, err
	}
	return loop(clients, timed, func(ctx context.Context, client *clientv3.Client, _ int) error {
		response, err := client.Get(ctx, key(rand.IntN(*keys)))
		if err == nil && (len(response.Kvs) != 1 || len(response.Kvs[0].Value) != *valueBytes) {
			return errors.New("a get did not find its value")
		}
		return err
	})
}
