//go:build !v207

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
)

// A waiter that has not returned after this time has missed its change.
const wakeUpMax = 30 * time.Second

// waitFor runs a transaction that waits until a key has an integer of at least this one. It calls beforeRun and
// beforeWait each time.
func waitFor(ctx context.Context, db *cribwork.DB, key []byte, least int64, beforeRun, beforeWait func()) error {
	return db.Run(ctx, func(tx *cribwork.Txn) error {
		beforeRun()
		if found, err := tx.GetInt(ctx, key); err != nil || found >= least {
			return err
		}
		beforeWait()
		return tx.Wait()
	})
}

// notify puts a key at the first endpoint, while a transaction waits for that at the last one. The latency runs from the
// put's request until that transaction has read the value and returned.
func notify(_ *cribwork.DB, o options) (*report, error) {
	writer, err := cribwork.Open(cribwork.Config{Endpoints: o.endpoints[:1]})
	waiter, err2 := cribwork.Open(cribwork.Config{Endpoints: o.endpoints[len(o.endpoints)-1:]})
	if err := errors.Join(err, err2); err != nil {
		return nil, err
	}
	key, number := []byte(o.prefix+"notify"), time.Now().UnixNano()
	var fromRequest, fromResponse, untilRerun []time.Duration
	o.workers = 1
	result, err := drive(o, func(ctx context.Context, _ *rand.ChaCha8) (int, error) {
		number++
		ctx, cancel := context.WithTimeout(ctx, wakeUpMax)
		defer cancel()
		var ran, returned time.Time
		waits, ended := make(chan struct{}, 1), make(chan error, 1)
		go func() {
			err := waitFor(ctx, waiter, key, number, func() { ran = time.Now() }, func() { signal(waits) })
			returned = time.Now()
			ended <- err
		}()
		select {
		case <-waits:
			time.Sleep(o.pause)
		case err := <-ended:
			return 0, errors.Join(errors.New("the transaction did not wait"), err)
		}
		sent := time.Now()
		if _, err := writer.Apply(ctx, cribwork.PutInt(key, number)); err != nil {
			return 0, err
		}
		answered := time.Now()
		if err := <-ended; err != nil {
			return 0, err
		}
		fromRequest, fromResponse = append(fromRequest, returned.Sub(sent)), append(fromResponse, returned.Sub(answered))
		untilRerun = append(untilRerun, ran.Sub(sent))
		return 1, nil
	})
	if err != nil {
		return nil, err
	}
	result.P50Ms, result.P99Ms = percentiles(fromRequest)
	result.Figures = map[string]float64{}
	result.Figures["response_p50_ms"], result.Figures["response_p99_ms"] = percentiles(fromResponse)
	result.Figures["rerun_p50_ms"], result.Figures["rerun_p99_ms"] = percentiles(untilRerun)
	return result, nil
}

func signal(events chan<- struct{}) {
	select {
	case events <- struct{}{}:
	default:
	}
}

// queue appends a job to a log, and the next one -pause after a worker has taken it. The workers wait in between.
func queue(db *cribwork.DB, o options) (*report, error) {
	log := fmt.Appendf(nil, "%squeue %016x", o.prefix, rand.Uint64())
	ctx, cancel := context.WithTimeout(context.Background(), o.duration+wakeUpMax)
	defer cancel()
	workers, ctx := errgroup.WithContext(ctx)
	var runs atomic.Int64
	taken := make(chan int64)
	for range o.workers {
		workers.Go(func() error {
			for {
				job, err := takeJob(ctx, db, log, &runs)
				if err != nil {
					return err
				}
				select {
				case taken <- job:
				case <-ctx.Done():
				}
			}
		})
	}
	producer := o
	producer.workers = 1
	var latencies []time.Duration
	result, err := drive(producer, func(_ context.Context, random *rand.ChaCha8) (int, error) {
		time.Sleep(o.pause)
		begun := time.Now()
		appended, err := db.Exec(ctx, cribwork.Append(log, randomValue(o, random)))
		if err != nil {
			return 0, err
		}
		select {
		case job := <-taken:
			if latencies = append(latencies, time.Since(begun)); job != appended.Numbers[0] {
				return 0, fmt.Errorf("job %d was taken in place of job %d", job, appended.Numbers[0])
			}
			return 1, nil
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		}
	})
	if err != nil {
		return nil, err
	}
	// The first run of each worker belongs to no job.
	result.Figures = map[string]float64{"runs_per_job": float64(runs.Load()-int64(o.workers)) / float64(result.Operations)}
	result.P50Ms, result.P99Ms = percentiles(latencies)
	return result, nil
}

// takeJob waits for the entry after the stored position, and moves that position.
func takeJob(ctx context.Context, db *cribwork.DB, log []byte, runs *atomic.Int64) (job int64, err error) {
	position := fmt.Appendf(nil, "%s done", log)
	err = db.Run(ctx, func(tx *cribwork.Txn) error {
		runs.Add(1)
		done, err := tx.GetInt(ctx, position)
		if err != nil {
			return err
		}
		row, found, err := tx.First(ctx, cribwork.LogSpan(log, done))
		if err != nil {
			return err
		}
		if !found {
			return tx.Wait()
		}
		job, err = cribwork.LogNumber(log, row.Key)
		tx.PutInt(position, job)
		return err
	})
	return job, err
}

// idle starts -keys waiters, each on its own key among those of insert, and prints "waiting". Once its input has ended,
// it checks that some of them still wake up.
func idle(db *cribwork.DB, o options) (*report, error) {
	const checked = 30
	keys, ended := make([][]byte, o.keys), make([]chan error, o.keys)
	var runs atomic.Int64
	var starters errgroup.Group
	starters.SetLimit(o.workers)
	for i := range keys {
		keys[i], ended[i] = newKey(o.prefix), make(chan error, 1)
		starters.Go(func() error {
			waits := make(chan struct{}, 1)
			go func() {
				ended[i] <- waitFor(context.Background(), db, keys[i], 1, func() { runs.Add(1) }, func() { signal(waits) })
			}()
			select {
			case <-waits:
				return nil
			case err := <-ended[i]:
				return err
			}
		})
	}
	if err := starters.Wait(); err != nil {
		return nil, err
	}
	fmt.Println("waiting")
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		return nil, err
	}
	needless := runs.Load() - int64(o.keys)
	for i := range keys {
		if len(ended[i]) > 0 {
			return nil, errors.Join(errors.New("a waiter has ended early"), <-ended[i])
		}
	}
	for i := range min(checked, o.keys) {
		if _, err := db.Apply(context.Background(), cribwork.PutInt(keys[i], 1)); err != nil {
			return nil, err
		}
		select {
		case err := <-ended[i]:
			if err != nil {
				return nil, err
			}
		case <-time.After(wakeUpMax):
			return nil, fmt.Errorf("the waiter of %q has missed its change", keys[i])
		}
	}
	return &report{Operations: o.keys, Figures: map[string]float64{"needless_runs": float64(needless)}}, nil
}
