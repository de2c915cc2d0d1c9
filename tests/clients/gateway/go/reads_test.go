package gateway

import (
	"errors"
	"fmt"
	"testing"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
	"cribwork.invalid/cribwork.git/clients/go/tuple"
)

func TestAConditionTestsTheNewestStateWithoutARerun(t *testing.T) {
	c, runs := plain(t), 0
	stock := tuple.Pack(t.Name(), 48)
	sell := func(meanwhile int64) error {
		_, err := c.write(func(tx *cribwork.Txn) {
			runs++
			must(tx.Time(c.ctx))
			must(c.Apply(c.ctx, cribwork.Add(stock, meanwhile)))
			tx.Add(c.key("sold"), 1)
			tx.Add(stock, -1)
			tx.Expect(cribwork.IfAbsent(c.key("closed")), cribwork.IfAtLeast(stock, 1))
		})
		return err
	}
	expectError(t, sell(1), nil)
	var unmet *cribwork.UnmetError
	expect(t, errors.As(sell(0), &unmet), true)
	expect(t, unmet.Error(), fmt.Sprintf(`cribwork: condition 1 does not hold for the key (%q, 48)`, t.Name()))
	expect(t, string(unmet.Found.Value), "0")
	expect(t, runs, 2)
	c.expectStored("sold=1")
}

func TestAConditionIsTestedWithoutChangesToo(t *testing.T) {
	c := plain(t)
	version := c.put("a=1")
	must(c.write(func(tx *cribwork.Txn) { tx.Expect(cribwork.IfVersion(c.key("a"), version)) }))
	_, err := c.write(func(tx *cribwork.Txn) { tx.Expect(cribwork.IfAbsent(c.key("a"))) })
	expect(t, errors.As(err, new(*cribwork.UnmetError)), true)
	expect(t, must(c.Snapshot().GetItem(c.ctx, c.key("a"))).Version, version)
}

func TestReadsOfTheSnapshotCauseNoConflict(t *testing.T) {
	c, runs := plain(t), 0
	before := c.put("a=1")
	after := must(c.write(func(tx *cribwork.Txn) {
		runs++
		expect(t, must(tx.Time(c.ctx)).Before(cribwork.TimeOf(before)), false)
		c.put("a=2")
		tx.Put(c.key("b"), must(tx.Snapshot().Get(c.ctx, c.key("a"))))
		expect(t, c.show(tx.Snapshot().Scan(c.ctx, c.all())), "a=1")
	}))
	expect(t, runs, 1)
	expect(t, c.show(c.SnapshotAt(after).Scan(c.ctx, c.all())), "a=2 b=1")
}

func TestScansContinueAfterAKey(t *testing.T) {
	c := plain(t)
	c.put("a=1 b=2 b\x00=3 c=4")
	snapshot, after := c.Snapshot(), cribwork.After(c.key("b"))
	expect(t, c.show(snapshot.Scan(c.ctx, c.all(), after)), "b\x00=3 c=4")
	expect(t, c.show(snapshot.Scan(c.ctx, c.all(), after, cribwork.Reverse())), "a=1")
	expect(t, c.show(snapshot.Scan(c.ctx, c.span("c", "d"), after)), "c=4")
	expect(t, c.show(snapshot.Scan(c.ctx, c.span("c", "d"), after, cribwork.Reverse())), "")
	expect(t, must(snapshot.Count(c.ctx, c.all(), cribwork.After(nil), cribwork.Reverse())), 4)
	expect(t, must(snapshot.Count(c.ctx, c.all(), cribwork.After([]byte{}), cribwork.Reverse())), 0)
	runs := 0
	must(c.write(func(tx *cribwork.Txn) {
		tx.Delete(c.key("b\x00"))
		row, found, err := tx.First(c.ctx, c.all(), after)
		expect(t, fmt.Sprintf("%s %t %v", c.pair(row.Key, row.Value), found, err), "c=4 true <nil>")
		if runs++; runs == 1 {
			c.put("b=5 d=6")
		}
	}))
	expect(t, runs, 1)
}
