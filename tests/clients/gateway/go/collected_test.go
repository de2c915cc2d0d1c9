package gateway

import (
	"os/exec"
	"testing"
	"time"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
)

func setLifeTime(t *testing.T, life string) {
	command := exec.Command(*binaryFlag, "--endpoints", *endpointsFlag, "config", "set", "gc_life_time", life)
	if output, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
}

func TestCollectedTimestampsAreRefused(t *testing.T) {
	c, runs := plain(t), 0
	c.put("a=1")
	must(c.write(func(tx *cribwork.Txn) {
		tx.PutInt(c.key("a"), must(tx.GetInt(c.ctx, c.key("a")))+1)
		if runs++; runs > 1 {
			return
		}
		later := c.SnapshotAt(c.put("b=1"))
		setLifeTime(t, "1s")
		defer setLifeTime(t, "10m")
		for range time.Tick(100 * time.Millisecond) {
			if _, err := later.Get(c.ctx, c.key("b")); err != nil {
				expectError(t, err, cribwork.ErrTooOld)
				return
			}
		}
	}))
	expect(t, runs, 2)
	c.expectStored("a=2 b=1")
}
