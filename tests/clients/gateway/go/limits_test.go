package gateway

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
)

const (
	keysMax = 10_000
	mib     = 1 << 20
)

func (c client) keys(count int) (keys [][]byte) {
	for number := range count {
		keys = append(keys, c.key(fmt.Sprintf("%05d", number)))
	}
	return keys
}

func (c client) fill(count, valueBytes int) error {
	_, err := c.write(func(tx *cribwork.Txn) {
		for _, key := range c.keys(count) {
			tx.Put(key, bytes.Repeat(key[len(key)-1:], valueBytes))
		}
	})
	return err
}

func TestRequestsPastALimitChangeNothing(t *testing.T) {
	c := plain(t)
	expectError(t, c.fill(keysMax+1, 1), cribwork.ErrInvalid)
	expectError(t, c.fill(1, 6*mib+1), cribwork.ErrInvalid)
	_, err := c.Apply(c.ctx, cribwork.Put(c.key("a"), make([]byte, mib)))
	expectError(t, err, cribwork.ErrInvalid)
	// The node refuses the first two sizes, and the client the last.
	for _, count := range []int{17, 31, 33} {
		expectError(t, c.fill(count, mib/2), cribwork.ErrInvalid)
	}
	keys := c.keys(keysMax + 1)
	// Only a commit limits the keys that were read.
	expect(t, len(must(c.Snapshot().GetMany(c.ctx, keys...))), len(keys))
	_, err = c.write(func(tx *cribwork.Txn) {
		must(tx.GetMany(c.ctx, keys[1:]...))
		c.show(tx.Scan(c.ctx, c.all()))
		tx.PutInt(keys[0], 1)
	})
	expectError(t, err, cribwork.ErrInvalid)
	_, err = c.Apply(c.ctx)
	expectError(t, err, cribwork.ErrInvalid)
	c.expectStored("")
}

func TestLargeReadsComeInPages(t *testing.T) {
	for count, valueBytes := range map[int]int{keysMax: 150, 7: mib - 100, 1: 6 * mib} {
		t.Run(fmt.Sprint(count), func(t *testing.T) {
			c := plain(t)
			expectError(t, c.fill(count, valueBytes), nil)
			keys := c.keys(count)
			check := func(key, value []byte) {
				expect(t, bytes.Equal(value, bytes.Repeat(key[len(key)-1:], valueBytes)), true)
			}
			values := must(c.Snapshot().GetMany(c.ctx, keys...))
			for i, key := range keys {
				check(key, values[i])
			}
			for _, options := range [][]cribwork.ScanOption{nil, {cribwork.Reverse()}} {
				var found [][]byte
				for row, err := range c.Snapshot().Scan(c.ctx, c.all(), append(options, cribwork.Limit(count-1))...) {
					check(must(row, err).Key, row.Value)
					found = append(found, row.Key)
				}
				expect(t, slices.EqualFunc(found, keys[:count-1], bytes.Equal), true)
				slices.Reverse(keys)
			}
		})
	}
}

func TestGetManyTakesMoreKeysThanOneRequestHolds(t *testing.T) {
	c := plain(t)
	keys := c.keys(keysMax + 1)
	for i := range keys {
		keys[i] = append(keys[i], make([]byte, 1000)...)
	}
	expectError(t, c.Put(c.ctx, keys[keysMax], []byte("last")), nil)
	must(c.write(func(tx *cribwork.Txn) { expect(t, string(must(tx.GetMany(c.ctx, keys...))[keysMax]), "last") }))
}

func TestASpanIsDeletedAtomicallyOrInBatches(t *testing.T) {
	c := plain(t)
	expectError(t, c.fill(keysMax, 1), nil)
	c.put("a=1 b=2 c=3 d=4")
	must(c.write(func(tx *cribwork.Txn) {
		_, err := tx.DeleteSpan(c.ctx, c.all())
		expectError(t, err, cribwork.ErrInvalid)
		tx.Put(c.key("bb"), nil)
		expect(t, must(tx.DeleteSpan(c.ctx, c.span("b", "c"))), 2)
	}))
	expect(t, must(c.Snapshot().Count(c.ctx, c.all())), keysMax+3)
	expect(t, must(c.DeleteSpan(c.ctx, c.span("", "d"))), keysMax+2)
	c.expectStored("d=4")
}
