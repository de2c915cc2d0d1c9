package gateway

import (
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
)

// program makes random calls, and logs their results. If it overwrites, it destroys each argument once its call has
// returned, and each result once it has logged it.
type program struct {
	client
	random     *rand.Rand
	prefix     string
	overwrites bool
	lent       [][]byte
	log        []string
}

// lend returns an argument, with spare room so that appending to it would show too.
func (p *program) lend(text string) []byte {
	argument := append(make([]byte, 0, len(text)+8), text...)
	p.lent = append(p.lent, argument)
	return argument
}

func (p *program) name() string   { return p.prefix + string(rune('a'+p.random.IntN(6))) }
func (p *program) anyKey() []byte { return p.lend(p.name()) }
func (p *program) value() []byte  { return p.lend(fmt.Sprint(p.random.IntN(3))) }

func (p *program) anySpan() cribwork.Span {
	if p.random.IntN(2) == 0 {
		return returned(p, cribwork.Prefix(p.lend(p.prefix)), func(span cribwork.Span) {
			p.lent = append(p.lent, span.Start, span.End)
		})
	}
	return cribwork.Span{Start: p.anyKey(), End: p.anyKey()}
}

// overwrite destroys what has been lent.
func (p *program) overwrite() {
	for _, argument := range p.lent {
		for i := range cap(argument) {
			if p.overwrites {
				argument[:cap(argument)][i] = '~'
			}
		}
	}
	p.lent = nil
}

// returned ends a call: it overwrites the arguments, and then passes the result on.
func returned[T any](p *program, result T, uses ...func(T)) T {
	p.overwrite()
	for _, use := range uses {
		use(result)
	}
	return result
}

func (p *program) note(results ...[]byte) {
	p.overwrite()
	for _, result := range results {
		p.log = append(p.log, fmt.Sprintf("%t:%s", result != nil, strings.TrimPrefix(string(result), p.prefix)))
		p.lent = append(p.lent, slices.Clip(result))
	}
	p.overwrite()
}

func (p *program) scanOptions() []cribwork.ScanOption {
	options := []cribwork.ScanOption{cribwork.Limit(1 + p.random.IntN(8))}
	if p.random.IntN(2) == 0 {
		options = append(options, cribwork.Reverse())
	}
	return options
}

// drain reads the rows twice, because a sequence must not depend on its first loop either.
func (p *program) drain(rows iter.Seq2[cribwork.Row, error]) {
	p.overwrite()
	for range 2 {
		for row, err := range rows {
			p.note(must(row, err).Key, row.Value)
		}
	}
}

func (p *program) transactionStep(tx *cribwork.Txn) {
	switch number := p.random.Int64N(3); p.random.IntN(10) {
	case 0:
		tx.Put(p.anyKey(), p.value())
	case 1:
		tx.PutInt(p.anyKey(), number)
	case 2:
		tx.Delete(p.anyKey())
	case 3:
		tx.Add(p.anyKey(), number)
	case 4:
		tx.Min(p.anyKey(), number)
	case 5:
		tx.Max(p.anyKey(), number)
	case 6:
		p.note(must(tx.Get(p.ctx, p.anyKey())), fmt.Append(nil, must(tx.GetInt(p.ctx, p.anyKey()))))
	case 7:
		keys := [][]byte{p.anyKey(), p.anyKey()}
		p.note(must(tx.GetMany(p.ctx, keys...))...)
		clear(keys)
	default:
		p.drain(tx.Scan(p.ctx, p.anySpan(), p.scanOptions()...))
	}
	p.overwrite()
}

// transaction has a rival write one key during its first run. The log so shows what the commit depends on.
func (p *program) transaction() {
	runs := 0
	expectError(p.t, p.Run(p.ctx, func(tx *cribwork.Txn) error {
		for range 3 {
			p.transactionStep(tx)
		}
		tx.Add(p.lend(p.prefix+"runs"), 1)
		if runs++; runs == 1 {
			must(p.Apply(p.ctx, cribwork.Add(p.anyKey(), 1)))
		}
		p.overwrite()
		return nil
	}), nil)
	p.note(fmt.Append(nil, runs))
}

func (p *program) oneShot(number int) {
	makers := []func() cribwork.Op{
		func() cribwork.Op { return cribwork.IfEquals(p.anyKey(), p.value()) },
		func() cribwork.Op { return cribwork.IfAbsent(p.anyKey()) },
		func() cribwork.Op { return cribwork.IfVersion(p.anyKey(), 0) },
		func() cribwork.Op { return cribwork.IfAtLeast(p.anyKey(), 1) },
		func() cribwork.Op { return cribwork.IfAtMost(p.anyKey(), 1) },
		func() cribwork.Op { return cribwork.Put(p.anyKey(), p.value()) },
		func() cribwork.Op { return cribwork.PutInt(p.anyKey(), 2) },
		func() cribwork.Op { return cribwork.Delete(p.anyKey()) },
		func() cribwork.Op { return cribwork.Add(p.anyKey(), 1) },
		func() cribwork.Op { return cribwork.Min(p.anyKey(), 1) },
		func() cribwork.Op { return cribwork.Max(p.anyKey(), 1) },
		func() cribwork.Op { return cribwork.Get(p.anyKey()) },
	}
	ops := []cribwork.Op{returned(p, cribwork.Receipt(p.lend(fmt.Sprint("receipt/", p.prefix, number))))}
	for range 2 {
		ops = append(ops, returned(p, makers[p.random.IntN(len(makers))]()))
	}
	// The second call is a repeat.
	for range 2 {
		applied, err := p.Apply(p.ctx, ops...)
		if unmet := new(cribwork.UnmetError); errors.As(err, &unmet) {
			p.note(unmet.Found.Key, unmet.Found.Value, fmt.Append(nil, unmet.Repeated))
			continue
		}
		p.note(fmt.Append(nil, must(applied, err).Repeated))
		for _, state := range applied.Keys {
			p.note(state.Key, state.Value)
		}
	}
}

func (p *program) run() []string {
	spans := []cribwork.Span{cribwork.Prefix(p.lend(p.prefix))}
	p.lent = append(p.lent, spans[0].Start, spans[0].End)
	after := cribwork.Position{Timestamp: must(p.Snapshot().Timestamp(p.ctx))}
	feed := returned(p, must(p.Follow(p.ctx, cribwork.FeedOptions{Spans: spans, After: after})))
	defer feed.Close()
	clear(spans)
	for number := range 6 {
		p.transaction()
		p.oneShot(number)
		p.note(must(p.Snapshot().GetMany(p.ctx, p.anyKey(), p.anyKey()))...)
		p.drain(p.Snapshot().Scan(p.ctx, p.anySpan(), p.scanOptions()...))
	}
	must(p.Apply(p.ctx, cribwork.PutInt([]byte(p.prefix+"end"), 1)))
	for !slices.Contains(p.log, "true:end") {
		if change := must(feed.Next(p.ctx)).Change; change != nil {
			p.note(change.Key, change.Value)
			// The text of a position has its key in hexadecimal.
			expect(p.t, strings.Contains(feed.Position().String(), "7e7e"), false)
		}
	}
	return p.log
}

func TestOverwritingArgumentsAndResultsChangesNothing(t *testing.T) {
	for seed := range uint64(12) {
		var logs [2][]string
		for i, overwrites := range []bool{false, true} {
			addresses := endpoints()
			c := connect(t, cribwork.Config{Endpoints: addresses})
			clear(addresses)
			prefix := string(c.key(fmt.Sprint(seed, "/", overwrites, "/")))
			p := program{client: c, random: rand.New(rand.NewPCG(seed, 0)), prefix: prefix, overwrites: overwrites}
			logs[i] = p.run()
		}
		if !slices.Equal(logs[0], logs[1]) {
			t.Fatalf("seed %d: without overwriting:\n%v\nwith it:\n%v", seed, logs[0], logs[1])
		}
	}
}

func TestGoroutinesShareATransaction(t *testing.T) {
	const goroutines, keysEach = 8, 200
	c, runs := plain(t), 0
	keys := c.keys(goroutines * keysEach)
	must(c.write(func(tx *cribwork.Txn) {
		var group sync.WaitGroup
		for part := range slices.Chunk(keys, keysEach) {
			group.Add(1)
			go func() {
				defer group.Done()
				must(tx.GetMany(c.ctx, part...))
				c.show(tx.Scan(c.ctx, c.span("x", "y")))
				for _, key := range part {
					tx.Add(key, 1)
				}
			}()
		}
		group.Wait()
		if runs++; runs == 1 {
			must(c.Apply(c.ctx, cribwork.Add(keys[len(keys)/2], 1)))
		}
	}))
	expect(t, runs, 2)
	expect(t, strings.Count(c.show(c.Snapshot().Scan(c.ctx, c.all())), "=1"), len(keys)-1)
}

func TestAGoroutineMayOutliveAFunctionThatHasFailed(t *testing.T) {
	c, failure := plain(t), errors.New("another goroutine has failed")
	var late *cribwork.Txn
	expectError(t, c.Run(c.ctx, func(tx *cribwork.Txn) error {
		late = tx
		return failure
	}), failure)
	late.PutInt(c.key("a"), 1)
	_, err := late.Get(c.ctx, c.key("a"))
	expectError(t, err, cribwork.ErrClosed)
	c.expectStored("")
}
