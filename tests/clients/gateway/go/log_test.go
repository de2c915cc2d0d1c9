package gateway

import (
	"fmt"
	"sync"
	"testing"
	"time"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
	"cribwork.invalid/cribwork.git/clients/go/tuple"
)

func TestConcurrentAppendsAreNumberedWithoutGapsOrConflicts(t *testing.T) {
	const writers, each = 8, 10
	c, log := plain(t), tuple.Pack(t.Name())
	var values sync.Map
	var group sync.WaitGroup
	for writer := range writers {
		group.Add(1)
		go func() {
			defer group.Done()
			for i := range each {
				value, runs := fmt.Sprint(writer, "/", i), 0
				var entry cribwork.Appended
				must(c.write(func(tx *cribwork.Txn) {
					runs++
					entry = tx.Append(log, []byte(value))
					// Half of the transactions also write to another range.
					if i%2 == 0 {
						tx.Add([]byte("\xf0"+t.Name()), 1)
					}
				}))
				if _, isTaken := values.LoadOrStore(entry.Number(), value); isTaken || runs != 1 {
					t.Errorf("%s got the number %d after %d runs", value, entry.Number(), runs)
				}
			}
		}()
	}
	group.Wait()
	var last int64
	for row, err := range c.Snapshot().Scan(c.ctx, tuple.Span(t.Name())) {
		last++
		value, _ := values.Load(last)
		expect(t, string(must(row, err).Key), string(tuple.Pack(t.Name(), last)))
		expect(t, must(cribwork.LogNumber(log, row.Key)), last)
		expect[any](t, string(row.Value), value)
	}
	expect(t, last, writers*each)
}

func TestNumbersFollowTheOrderOfTheAppends(t *testing.T) {
	c := plain(t)
	a, b := c.key("a"), c.key("b")
	var entries []cribwork.Appended
	must(c.write(func(tx *cribwork.Txn) {
		entries = []cribwork.Appended{tx.Append(b, nil), tx.AppendWithTTL(b, []byte("x"), time.Hour), tx.Append(a, nil)}
		tx.Put(b, nil)
		expect(t, must(tx.Count(c.ctx, cribwork.LogSpan(b, 0))), 0)
		expect(t, entries[0].Number(), 0)
	}))
	expect(t, fmt.Sprint(entries[0].Number(), entries[1].Number(), entries[2].Number()), "1 2 1")
	second := must(c.Snapshot().GetItem(c.ctx, cribwork.LogKey(b, 2)))
	expect(t, fmt.Sprintf("%s %t", second.Value, second.Deadline.IsZero()), "x false")
	result := must(c.Exec(c.ctx, cribwork.Append(b, nil), cribwork.Append(a, nil), cribwork.Append(b, nil).WithTTL(time.Hour)))
	expect(t, fmt.Sprint(result.Numbers), "[3 2 4]")
}

func TestADamagedLogChangesNothing(t *testing.T) {
	for name, stored := range map[string]string{"text": "log\xff=x", "negative": "log\xff=-1", "taken": "log\x15\x01=x"} {
		t.Run(name, func(t *testing.T) {
			c := plain(t)
			c.put(stored)
			_, err := c.write(func(tx *cribwork.Txn) {
				tx.Put(c.key("a"), nil)
				tx.Append(c.key("log"), nil)
			})
			expectError(t, err, cribwork.ErrLogDamaged)
			c.expectStored(stored)
		})
	}
}
