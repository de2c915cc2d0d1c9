package gateway

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
)

// startWaiter runs a transaction that waits until isDone says so. It returns once the first run has read.
func (c client) startWaiter(isDone func(tx *cribwork.Txn) bool) <-chan error {
	hasRead, result := make(chan struct{}), make(chan error, 1)
	report := sync.OnceFunc(func() { close(hasRead) })
	go func() {
		result <- c.Run(c.ctx, func(tx *cribwork.Txn) error {
			defer report()
			if isDone(tx) {
				return nil
			}
			return tx.Wait()
		})
	}()
	<-hasRead
	return result
}

func TestAWaitEndsWhenSomethingThatWasReadChanges(t *testing.T) {
	for name, keyspace := range map[string]string{"outside": "", "keyspace": "shop"} {
		t.Run(name, func(t *testing.T) {
			c := connect(t, cribwork.Config{Keyspace: keyspace})
			c.put("gone=1")
			wakes := func(change cribwork.Op, isDone func(*cribwork.Txn) bool) {
				woken := c.startWaiter(isDone)
				must(c.Apply(c.ctx, change))
				expectError(t, <-woken, nil)
			}
			wakes(cribwork.PutInt(c.key("new"), 1), func(tx *cribwork.Txn) bool { return must(tx.Get(c.ctx, c.key("new"))) != nil })
			wakes(cribwork.Delete(c.key("gone")), func(tx *cribwork.Txn) bool { return must(tx.Get(c.ctx, c.key("gone"))) == nil })
			// This span crosses ranges.
			wakes(cribwork.PutInt([]byte("\xe0"+t.Name()), 1), func(tx *cribwork.Txn) bool {
				return strings.Contains(c.show(tx.Scan(c.ctx, cribwork.Span{Start: []byte("\xa0")})), "\xe0"+t.Name())
			})
		})
	}
}

func TestAWaitEndsWhenAValueExpires(t *testing.T) {
	c := plain(t)
	expectError(t, c.PutWithTTL(c.ctx, c.key("lock"), nil, time.Second), nil)
	// A missed wake-up would last until the end of the poll.
	ctx, cancel := context.WithTimeout(c.ctx, patience/4)
	defer cancel()
	c.ctx = ctx
	expectError(t, <-c.startWaiter(func(tx *cribwork.Txn) bool { return must(tx.Get(c.ctx, c.key("lock"))) == nil }), nil)
}

func TestAWaitWithoutAChangeLastsUntilTheDeadline(t *testing.T) {
	c := plain(t)
	ctx, cancel := context.WithTimeout(c.ctx, 2*time.Second)
	defer cancel()
	err := c.Run(ctx, func(tx *cribwork.Txn) error {
		tx.Put(c.key("a"), nil)
		if _, err := tx.Get(ctx, c.key("b")); err != nil {
			return err
		}
		return tx.Wait()
	})
	expectError(t, err, context.DeadlineExceeded)
	c.expectStored("")
}

func TestWaitingWorkersHandleEachEntryOnce(t *testing.T) {
	const workers, jobs = 8, 30
	c := plain(t)
	log, results := c.key("log"), make(chan error)
	take := func(tx *cribwork.Txn, isFinished *bool) error {
		done := must(tx.GetInt(c.ctx, c.key("done")))
		if *isFinished = done == jobs; *isFinished {
			return nil
		}
		row, found, err := tx.First(c.ctx, cribwork.LogSpan(log, done))
		if must(0, err); !found {
			return tx.Wait()
		}
		tx.PutInt(c.key("done"), must(cribwork.LogNumber(log, row.Key)))
		tx.Add(c.key("sum"), must(cribwork.Int(row.Value)))
		return nil
	}
	for range workers {
		go func() {
			var err error
			for isFinished := false; err == nil && !isFinished; {
				err = c.Run(c.ctx, func(tx *cribwork.Txn) error { return take(tx, &isFinished) })
			}
			results <- err
		}()
	}
	for job := range jobs {
		must(c.Append(c.ctx, log, fmt.Append(nil, 1<<job)))
	}
	for range workers {
		expectError(t, <-results, nil)
	}
	expect(t, must(c.Snapshot().GetInt(c.ctx, c.key("sum"))), 1<<jobs-1)
}

func TestACrowdOfWaitersBlocksNeitherCallsNorItself(t *testing.T) {
	const waiters, starters = 30_000, 50
	c := plain(t)
	results := make([]<-chan error, waiters)
	var group sync.WaitGroup
	for starter := range starters {
		group.Add(1)
		go func() {
			defer group.Done()
			for i := starter; i < waiters; i += starters {
				key := c.key(fmt.Sprint(i))
				results[i] = c.startWaiter(func(tx *cribwork.Txn) bool {
					// A wait may end without a change, also just before the client is closed.
					value, err := tx.Get(c.ctx, key)
					return errors.Is(err, cribwork.ErrClosed) || must(value, err) != nil
				})
			}
		}()
	}
	group.Wait()
	// These were the last to start, so they would be at the end of any queue.
	for i := waiters - starters; i < waiters; i++ {
		c.put(fmt.Sprint(i, "=1"))
		expectError(t, <-results[i], nil)
	}
	c.Close()
	for _, result := range results[:waiters-starters] {
		if err := <-result; err != nil {
			expectError(t, err, cribwork.ErrClosed)
		}
	}
}
