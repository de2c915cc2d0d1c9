package gateway

import (
	"testing"
	"time"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
)

// snapshotFrom returns a new snapshot whose time is not before a deadline.
func (c client) snapshotFrom(deadline time.Time) *cribwork.Snapshot {
	for ticks := time.Tick(20 * time.Millisecond); ; <-ticks {
		if snapshot := c.Snapshot(); !must(snapshot.Time(c.ctx)).Before(deadline) {
			return snapshot
		}
	}
}

func (c client) deadline(name string) time.Time {
	return must(c.Snapshot().GetItem(c.ctx, c.key(name))).Deadline
}

func TestAValueIsReadUntilItsDeadlineAndThenDeleted(t *testing.T) {
	c := plain(t)
	feed := c.follow(cribwork.Position{})
	ts := must(c.write(func(tx *cribwork.Txn) { tx.PutWithTTL(c.key("a"), []byte("1"), time.Second) }))
	deadline := cribwork.TimeOf(ts).Add(time.Second)
	item := must(c.SnapshotAt(ts).GetItem(c.ctx, c.key("a")))
	expect(t, item.Deadline, deadline)
	expect(t, item.Version, ts)
	rows := 0
	for item, err := range c.SnapshotAt(ts).ScanItems(c.ctx, c.all()) {
		expect(t, must(item, err).Deadline, deadline)
		rows++
	}
	expect(t, rows, 1)
	expect(t, c.show(c.snapshotFrom(deadline).Scan(c.ctx, c.all())), "")
	expect(t, c.nextChanges(feed, 1), "a=1")
	expect(t, feed.Deadline(), deadline)
	expect(t, c.nextChanges(feed, 1), "a=deleted")
	expect(t, feed.Deadline().IsZero(), true)
}

func TestTheClientAndTheNodeAgreeOnWhatChangesADeadline(t *testing.T) {
	c, one := plain(t), []byte("1")
	c.put("lasting=1")
	must(c.write(func(tx *cribwork.Txn) {
		for _, name := range []string{"kept", "removed", "renewed", "deleted"} {
			tx.PutWithTTL(c.key(name), one, time.Hour)
		}
	}))
	hours := func(item cribwork.Item) int {
		return int(max(time.Until(item.Deadline), 0).Round(time.Hour).Hours())
	}
	wanted := map[string]int{"kept": 1, "removed": 0, "renewed": 2, "deleted": 3, "lasting": 0, "min": 4, "max": 5}
	must(c.write(func(tx *cribwork.Txn) {
		tx.AddWithTTL(c.key("kept"), 1, 9*time.Hour)
		tx.Add(c.key("kept"), 1)
		tx.Put(c.key("removed"), one)
		tx.PutWithTTL(c.key("renewed"), one, 2*time.Hour)
		tx.Delete(c.key("deleted"))
		tx.AddWithTTL(c.key("deleted"), 7, 3*time.Hour)
		tx.AddWithTTL(c.key("lasting"), 1, 9*time.Hour)
		tx.MinWithTTL(c.key("min"), 4, 4*time.Hour)
		tx.MaxWithTTL(c.key("max"), 5, 5*time.Hour)
		for name, left := range wanted {
			expect(t, hours(must(tx.GetItem(c.ctx, c.key(name)))), left)
		}
		for item, err := range tx.ScanItems(c.ctx, c.all()) {
			expect(t, hours(must(item, err)), wanted[string(item.Key[len(c.key("")):])])
		}
		expect(t, c.show(tx.Scan(c.ctx, c.all())), "deleted=7 kept=3 lasting=2 max=5 min=4 removed=1 renewed=1")
	}))
	for name, left := range wanted {
		expect(t, hours(must(c.Snapshot().GetItem(c.ctx, c.key(name)))), left)
	}
	c.expectStored("deleted=7 kept=3 lasting=2 max=5 min=4 removed=1 renewed=1")
}

func TestATransactionThatHasSeenAValueCannotCommitAfterItsDeadline(t *testing.T) {
	c := plain(t)
	expectError(t, c.PutWithTTL(c.ctx, c.key("lease"), []byte("held"), 2*time.Second), nil)
	must(c.write(func(tx *cribwork.Txn) {
		lease := must(tx.GetItem(c.ctx, c.key("lease")))
		tx.Put(c.key("saw"), lease.Value)
		c.snapshotFrom(lease.Deadline)
	}))
	c.expectStored("saw=")
}

func TestOneShotCallsSetAndReturnDeadlines(t *testing.T) {
	c := plain(t)
	result := must(c.Exec(c.ctx,
		cribwork.Add(c.key("hits"), 1).WithTTL(time.Hour),
		cribwork.Put(c.key("longest"), nil).WithTTL(cribwork.TTLMax),
		cribwork.Receipt(c.key("receipt")).WithTTL(2*time.Hour)))
	committed := cribwork.TimeOf(result.CommitTimestamp)
	expect(t, must(result.Item(c.key("hits"))).Deadline, committed.Add(time.Hour))
	expect(t, c.deadline("longest"), committed.Add(cribwork.TTLMax))
	expect(t, c.deadline("receipt"), committed.Add(2*time.Hour))
}
