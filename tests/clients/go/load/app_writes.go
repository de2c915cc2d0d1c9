//go:build !v207

package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
)

const (
	// An expired key should be deleted within this time.
	deletionMax = 10 * time.Second
	// The keys of puts and of waiters lie at so many positions among those of the bank.
	positions = 1 << 20
)

func init() {
	for name, action := range map[string]func(*cribwork.DB, options) (*report, error){
		"add": add, "append": appendToLog, "insert": insert, "expire": expire, "notify": notify, "queue": queue, "idle": idle,
	} {
		actions[name] = func(o options) (*report, error) {
			db, err := cribwork.Open(cribwork.Config{Endpoints: o.endpoints})
			if err != nil {
				return nil, err
			}
			defer db.Close()
			return action(db, o)
		}
	}
}

// timed is like drive for calls of one operation, and also reports their latency.
func timed(o options, once func(context.Context, *rand.ChaCha8) error) (*report, error) {
	var mutex sync.Mutex
	var latencies []time.Duration
	result, err := drive(o, func(ctx context.Context, random *rand.ChaCha8) (int, error) {
		begun := time.Now()
		err := once(ctx, random)
		mutex.Lock()
		defer mutex.Unlock()
		latencies = append(latencies, time.Since(begun))
		return 1, err
	})
	result.P50Ms, result.P99Ms = percentiles(latencies)
	return result, err
}

func percentiles(latencies []time.Duration) (p50, p99 float64) {
	slices.Sort(latencies)
	return milliseconds(latencies[len(latencies)/2]), milliseconds(latencies[len(latencies)*99/100])
}

// newKey returns a key that no other call returns, in a random range.
func newKey(prefix string) []byte {
	return fmt.Appendf(spreadKey(prefix, rand.N(positions), positions), "%016x", rand.Uint64())
}

// add counts in one key, which lies in the same range as the log of appendToLog.
func add(db *cribwork.DB, o options) (*report, error) {
	op := cribwork.Add([]byte(o.prefix+"log counter"), 1)
	return timed(o, func(ctx context.Context, _ *rand.ChaCha8) error {
		_, err := db.Apply(ctx, op)
		return err
	})
}

// appendToLog checks that the callers got the numbers 1 to n, and that the log has as many entries.
func appendToLog(db *cribwork.DB, o options) (*report, error) {
	log := fmt.Appendf(nil, "%slog %016x", o.prefix, rand.Uint64())
	var mutex sync.Mutex
	var numbers []int64
	result, err := timed(o, func(ctx context.Context, random *rand.ChaCha8) error {
		appended, err := db.Exec(ctx, cribwork.Append(log, randomValue(o, random)))
		mutex.Lock()
		defer mutex.Unlock()
		numbers = append(numbers, appended.Numbers...)
		return err
	})
	if err != nil {
		return nil, err
	}
	slices.Sort(numbers)
	for i, number := range numbers {
		if number != int64(i+1) {
			return nil, fmt.Errorf("the caller of append %d got the number %d", i+1, number)
		}
	}
	entries, err := db.Snapshot().Count(context.Background(), cribwork.LogSpan(log, 0))
	if err == nil && (entries != result.Operations || entries != len(numbers)) {
		err = fmt.Errorf("%d appends got %d numbers, and left %d entries", result.Operations, len(numbers), entries)
	}
	return result, err
}

func randomValue(o options, random *rand.ChaCha8) []byte {
	value := make([]byte, o.valueBytes)
	_, _ = random.Read(value) // It never fails.
	return value
}

// insert puts new keys in one-shot transactions, with a time to live unless -ttl is 0.
func insert(db *cribwork.DB, o options) (*report, error) {
	return timed(o, func(ctx context.Context, random *rand.ChaCha8) error {
		op := cribwork.Put(newKey(o.prefix), randomValue(o, random))
		if o.ttl > 0 {
			op = op.WithTTL(o.ttl)
		}
		_, err := db.Apply(ctx, op)
		return err
	})
}

// expire measures insert once its first keys have begun to expire. Afterwards a feed shows when each key was deleted.
func expire(db *cribwork.DB, o options) (*report, error) {
	ctx := context.Background()
	before, err := db.Snapshot().Timestamp(ctx)
	if err != nil {
		return nil, err
	}
	ramp := o
	ramp.duration = o.ttl
	first, err := insert(db, ramp)
	if err != nil {
		return nil, err
	}
	result, err := insert(db, o)
	if err != nil {
		return nil, err
	}
	keys := first.Operations + result.Operations
	delays, err := deletionDelays(ctx, db, before, keys)
	if err != nil {
		return nil, err
	}
	result.Figures = map[string]float64{"deleted_percent": 100 * float64(len(delays)) / float64(keys)}
	// A key that was not deleted in time counts with that time.
	_, result.Figures["deletion_p99_ms"] = percentiles(append(delays, slices.Repeat([]time.Duration{deletionMax}, keys-len(delays))...))
	return result, nil
}

// deletionDelays follows so many keys that were put after a timestamp. For those that were deleted in time, it returns
// the time from the deadline until the deletion committed.
func deletionDelays(ctx context.Context, db *cribwork.DB, after uint64, keys int) (delays []time.Duration, err error) {
	feed, err := db.Follow(ctx, cribwork.FeedOptions{After: cribwork.Position{Timestamp: after}})
	if err != nil {
		return nil, err
	}
	defer feed.Close()
	deadlines := map[string]time.Time{}
	var last time.Time
	for keys > 0 || len(deadlines) > 0 && cribwork.TimeOf(feed.Position().Timestamp).Sub(last) <= deletionMax {
		event, err := feed.Next(ctx)
		if err != nil {
			return nil, err
		}
		switch change := event.Change; {
		case change == nil:
		case change.Value != nil:
			if last = feed.Deadline(); last.IsZero() {
				return nil, fmt.Errorf("the put of %q has no deadline", change.Key)
			}
			deadlines[string(change.Key)] = last
			keys--
		default:
			deadline, isOurs := deadlines[string(change.Key)]
			if delay := cribwork.TimeOf(change.CommitTimestamp).Sub(deadline); isOurs && delay <= deletionMax {
				delays = append(delays, delay)
			}
			delete(deadlines, string(change.Key))
		}
	}
	return delays, nil
}
