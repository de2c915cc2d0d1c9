package gateway

import (
	"errors"
	"testing"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
)

func TestApplyMakesEveryKindOfChange(t *testing.T) {
	c := plain(t)
	version := c.put("a=5 b=5 c=5 d=5 e=5")
	applied := must(c.Apply(c.ctx,
		cribwork.IfEquals(c.key("a"), []byte("5")), cribwork.IfAbsent(c.key("f")), cribwork.IfVersion(c.key("b"), version),
		cribwork.IfAtLeast(c.key("c"), 5), cribwork.IfAtMost(c.key("d"), 5),
		cribwork.Add(c.key("a"), 2), cribwork.Min(c.key("b"), 3), cribwork.Max(c.key("c"), 8), cribwork.Delete(c.key("d")),
		cribwork.PutInt(c.key("f"), 1), cribwork.Get(c.key("e"))))
	c.expectStored("a=7 b=3 c=8 e=5 f=1")
	expect(t, len(applied.Keys), 4)
	expect(t, c.pair(applied.Keys[0].Key, applied.Keys[0].Value), "a=7")
	expect(t, applied.Keys[0].Version, applied.CommitTimestamp)
	expect(t, applied.Keys[3].Version, version)
}

func TestApplyNamesTheUnmetCondition(t *testing.T) {
	c := plain(t)
	c.put("a=5")
	_, err := c.Apply(c.ctx, cribwork.IfAbsent(c.key("b")), cribwork.Add(c.key("a"), -6), cribwork.IfAtLeast(c.key("a"), 6))
	var unmet *cribwork.UnmetError
	expect(t, errors.As(err, &unmet), true)
	expect(t, unmet.Condition, 1)
	expect(t, c.pair(unmet.Found.Key, unmet.Found.Value), "a=5")
	c.expectStored("a=5")
}
