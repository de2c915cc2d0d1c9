package gateway

import (
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
)

// losing returns a client that loses the first responses of a method. After each loss, it calls meanwhile.
func losing(t *testing.T, method string, times int64, meanwhile func()) client {
	var responses atomic.Int64
	t.Cleanup(func() {
		if responses.Load() < times {
			t.Errorf("only %d responses were lost", responses.Load())
		}
	})
	return connect(t, cribwork.Config{Endpoints: lossyRelay(t, func(called string) bool {
		isLost := strings.HasSuffix(called, "/"+method) && responses.Add(1) <= times
		if isLost && meanwhile != nil {
			meanwhile()
		}
		return isLost
	})})
}

func TestALostCommitIsAppliedOnce(t *testing.T) {
	// The first byte of this key puts it in another range.
	far := []byte("\xf0far")
	for name, more := range map[string]func(client, *cribwork.Txn){
		"blind":      func(client, *cribwork.Txn) {},
		"read":       func(c client, tx *cribwork.Txn) { c.show(tx.Scan(c.ctx, c.all())) },
		"two ranges": func(c client, tx *cribwork.Txn) { tx.PutInt(far, must(tx.GetInt(c.ctx, far))+1) },
	} {
		t.Run(name, func(t *testing.T) {
			other, runs := plain(t), 0
			c := losing(t, "Commit", 3, func() { must(other.Apply(other.ctx, cribwork.Add(other.key("a"), 10))) })
			ts := must(c.write(func(tx *cribwork.Txn) {
				runs++
				more(c, tx)
				tx.Add(c.key("a"), 1)
			}))
			expect(t, runs, 1)
			c.expectStored("a=31")
			expect(t, c.show(c.SnapshotAt(ts).Scan(c.ctx, c.all())), "a=1")
		})
	}
}

func TestALostConflictRunsTheFunctionAgain(t *testing.T) {
	c, other, runs := losing(t, "Commit", 1, nil), plain(t), 0
	must(c.write(func(tx *cribwork.Txn) {
		tx.PutInt(c.key("a"), must(tx.GetInt(c.ctx, c.key("a")))+1)
		if runs++; runs == 1 {
			other.put("a=10")
		}
	}))
	c.expectStored("a=11")
}

func TestALostApplyNeedsAReceipt(t *testing.T) {
	c := losing(t, "Apply", 2, nil)
	_, err := c.Apply(c.ctx, cribwork.Add(c.key("a"), 1))
	expectError(t, err, cribwork.ErrOutcomeUnknown)
	applied := must(c.Apply(c.ctx, cribwork.Add(c.key("a"), 10), cribwork.Receipt([]byte("receipt"))))
	expect(t, applied.Repeated, true)
	c.expectStored("a=11")
}

func TestALostAppendKeepsItsNumber(t *testing.T) {
	other := plain(t)
	appendOne := func() { must(other.Append(other.ctx, other.key("log"), nil)) }
	appendOne()
	c := losing(t, "Commit", 1, appendOne)
	expect(t, must(c.Append(c.ctx, c.key("log"), nil)), 2)
	c = losing(t, "Apply", 1, appendOne)
	result := must(c.Exec(c.ctx, cribwork.Append(c.key("log"), nil), cribwork.Receipt(c.key("receipt"))))
	expect(t, fmt.Sprint(result.Repeated, result.Numbers, result.Keys), "true [4] []")
	expect(t, must(c.Snapshot().Count(c.ctx, cribwork.LogSpan(c.key("log"), 0))), 5)
}

func TestALostCommitIsRecognisedAlthoughItsConditionNoLongerHolds(t *testing.T) {
	c := losing(t, "Commit", 1, nil)
	must(c.write(func(tx *cribwork.Txn) {
		tx.Expect(cribwork.IfAbsent(c.key("a")))
		tx.Add(c.key("a"), 1)
	}))
	c.expectStored("a=1")
}

func TestAFrozenNodeStopsNoCallFeedOrWait(t *testing.T) {
	// Both begin at the first node, and know only their balancer.
	writer := connect(t, cribwork.Config{Endpoints: balancer(t)})
	reader := connect(t, cribwork.Config{Endpoints: balancer(t)})
	feed := reader.follow(cribwork.Position{})
	writer.put("a=1")
	expect(t, reader.nextChanges(feed, 1), "a=1")

	// Its first connection is for reads, and its second, which leads to the first node, is for the wait.
	nodes := endpoints()
	waiter := connect(t, cribwork.Config{Endpoints: balancerOf(t, nodes[1], nodes[0], nodes[2])})
	woken := waiter.startWaiter(func(tx *cribwork.Txn) bool { return must(tx.GetInt(waiter.ctx, waiter.key("a"))) == 3 })

	// Process 0 would stand for the whole group.
	expect(t, *pidFlag > 0, true)
	expectError(t, syscall.Kill(*pidFlag, syscall.SIGSTOP), nil)
	defer syscall.Kill(*pidFlag, syscall.SIGCONT)
	for range 2 {
		must(writer.write(func(tx *cribwork.Txn) { tx.Add(writer.key("a"), 1) }))
	}
	expect(t, reader.nextChanges(feed, 2), "a=2 a=3")
	expectError(t, <-woken, nil)
}
