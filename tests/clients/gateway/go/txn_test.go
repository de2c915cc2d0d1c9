package gateway

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
	"cribwork.invalid/cribwork.git/clients/go/tuple"
)

func TestEmptyValuesAreNotAbsent(t *testing.T) {
	c := plain(t)
	c.put("empty=")
	values := must(c.Snapshot().GetMany(c.ctx, c.key("empty"), c.key("absent"), c.key("empty")))
	expect(t, fmt.Sprintf("%#v", values), fmt.Sprintf("%#v", [][]byte{{}, nil, {}}))
}

func TestAFailedFunctionChangesNothing(t *testing.T) {
	c, own := plain(t), errors.New("the caller's own")
	expect(t, c.Run(c.ctx, func(tx *cribwork.Txn) error {
		tx.PutInt(c.key("a"), 1)
		return own
	}), own)
	c.expectStored("")
}

func TestSnapshotsKeepTheirTimestamp(t *testing.T) {
	c := plain(t)
	first, snapshot := c.put("a=1"), c.Snapshot()
	expect(t, must(snapshot.GetInt(c.ctx, c.key("a"))), 1)
	second := c.put("a=2 b=3")
	expect(t, c.show(snapshot.Scan(c.ctx, c.all())), "a=1")
	for ts, wanted := range map[uint64]string{first - 1: "", first: "a=1", second: "a=2 b=3"} {
		expect(t, c.show(c.SnapshotAt(ts).Scan(c.ctx, c.all())), wanted)
	}
}

// model is what a transaction should see.
type model map[string]int64

func (m model) change(c client, tx *cribwork.Txn, name string, kind int, number int64) {
	old, exists := m[name]
	switch key := c.key(name); kind {
	case 0:
		tx.PutInt(key, number)
		m[name] = number
	case 1:
		tx.Add(key, number)
		m[name] += number
	case 2, 3:
		change, choose := tx.Min, slices.Min[[]int64]
		if kind == 3 {
			change, choose = tx.Max, slices.Max[[]int64]
		}
		change(key, number)
		if m[name] = number; exists {
			m[name] = choose([]int64{old, number})
		}
	default:
		tx.Delete(key)
		delete(m, name)
	}
}

func (m model) scan(start, end string, limit int, reverse, keysOnly bool) string {
	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(m)) {
		if value := strconv.FormatInt(m[name], 10); start <= name && name < end && keysOnly {
			pairs = append(pairs, name+"=")
		} else if start <= name && name < end {
			pairs = append(pairs, name+"="+value)
		}
	}
	if reverse {
		slices.Reverse(pairs)
	}
	return strings.Join(pairs[:min(limit, len(pairs))], " ")
}

func TestTransactionsReadTheirOwnWrites(t *testing.T) {
	c, stored := plain(t), model{}
	for seed := range uint64(20) {
		var seen model
		must(c.write(func(tx *cribwork.Txn) {
			random := rand.New(rand.NewPCG(seed, 0))
			name := func() string { return string(rune('a' + random.IntN(12))) }
			seen = maps.Clone(stored)
			for range 10 {
				seen.change(c, tx, name(), random.IntN(6), random.Int64N(100)-50)
				read, start, end := name(), min(name(), name()), max(name(), name())
				expect(t, must(tx.GetInt(c.ctx, c.key(read))), seen[read])
				limit, reverse, keysOnly := random.IntN(8), random.IntN(2) == 0, random.IntN(4) == 0
				options := []cribwork.ScanOption{cribwork.Limit(limit)}
				if reverse {
					options = append(options, cribwork.Reverse())
				}
				if keysOnly {
					options = append(options, cribwork.KeysOnly())
				}
				expect(t, c.show(tx.Scan(c.ctx, c.span(start, end), options...)), seen.scan(start, end, limit, reverse, keysOnly))
			}
		}))
		stored = seen
		c.expectStored(stored.scan("a", "z", math.MaxInt, false, false))
	}
}

func TestOnlyWhatWasReadConflicts(t *testing.T) {
	type read func(client, *cribwork.Txn)
	scan := func(options ...cribwork.ScanOption) read {
		return func(c client, tx *cribwork.Txn) { c.show(tx.Scan(c.ctx, c.span("b", "h"), options...)) }
	}
	// The stored keys are c, e and g. Another transaction writes one of those that are named.
	for name, it := range map[string]struct {
		read                  read
		conflicting, harmless string
	}{
		"get":     {func(c client, tx *cribwork.Txn) { must(tx.GetMany(c.ctx, c.key("c"), c.key("d"))) }, "c d", "c0 e"},
		"add":     {func(c client, tx *cribwork.Txn) { tx.Add(c.key("c"), 1) }, "", "c"},
		"scan":    {scan(), "b d g g0", "a h"},
		"limit":   {scan(cribwork.Limit(2)), "b e", "e0 g"},
		"reverse": {scan(cribwork.Limit(2), cribwork.Reverse()), "e g0", "d h"},
		"empty":   {func(c client, tx *cribwork.Txn) { c.show(tx.Scan(c.ctx, c.span("i", "k"))) }, "j", "k"},
		"break": {func(c client, tx *cribwork.Txn) {
			for range tx.Scan(c.ctx, c.span("b", "h")) {
				break
			}
		}, "b c", "d"},
		"own put": {func(c client, tx *cribwork.Txn) {
			tx.PutInt(c.key("c"), 1)
			must(tx.Get(c.ctx, c.key("c")))
		}, "", "c"},
		"own add": {func(c client, tx *cribwork.Txn) {
			tx.Add(c.key("c"), 1)
			must(tx.Get(c.ctx, c.key("c")))
		}, "c", ""},
	} {
		for wanted, names := range map[int]string{1: it.harmless, 2: it.conflicting} {
			for _, written := range strings.Fields(names) {
				t.Run(name+"/"+written, func(t *testing.T) {
					c, runs := plain(t), 0
					c.put("c=1 e=1 g=1")
					must(c.write(func(tx *cribwork.Txn) {
						must(tx.Get(c.ctx, c.key("unrelated")))
						it.read(c, tx)
						tx.PutInt(c.key("z"), 1)
						if runs++; runs == 1 {
							c.put(written + "=2")
						}
					}))
					expect(t, runs, wanted)
				})
			}
		}
	}
}

func TestConcurrentIncrementsAllCount(t *testing.T) {
	c := plain(t)
	var group sync.WaitGroup
	for range 8 {
		group.Add(1)
		go func() {
			defer group.Done()
			for range 5 {
				must(c.write(func(tx *cribwork.Txn) {
					tx.PutInt(c.key("read"), must(tx.GetInt(c.ctx, c.key("read")))+1)
					tx.Add(c.key("added"), 1)
				}))
			}
		}()
	}
	group.Wait()
	c.expectStored("added=40 read=40")
}

func TestBadIntegersFailAsOnTheNode(t *testing.T) {
	c := plain(t)
	for value, kind := range map[string]error{
		"": cribwork.ErrNotInteger, "1.5": cribwork.ErrNotInteger, " 1": cribwork.ErrNotInteger,
		"9223372036854775808": cribwork.ErrNotInteger, "9223372036854775807": cribwork.ErrOverflow,
		"+5": nil, "-007": nil,
	} {
		must(c.Apply(c.ctx, cribwork.Put(c.key("a"), []byte(value))))
		var own []byte
		_, err := c.write(func(tx *cribwork.Txn) {
			var err error
			tx.Add(c.key("a"), 1)
			own, err = tx.Get(c.ctx, c.key("a"))
			expectError(t, err, kind)
		})
		if expectError(t, err, kind); kind == nil {
			value = string(own)
		}
		c.expectStored("a=" + value)
	}
}

func TestTuplesScanInTheirOrder(t *testing.T) {
	c := plain(t)
	must(c.write(func(tx *cribwork.Txn) {
		for _, score := range []int{10, -1, 9} {
			tx.Put(tuple.Pack("scores", "ada", score), nil)
		}
		tx.Put(tuple.Pack("scores", "adam", 0), nil)
	}))
	var scores []any
	for row, err := range c.Snapshot().Scan(c.ctx, tuple.Span("scores", "ada")) {
		scores = append(scores, must(tuple.Unpack(must(row, err).Key))[2])
	}
	expect(t, fmt.Sprint(scores), "[-1 9 10]")
}
