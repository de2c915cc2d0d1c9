package main

import (
	"context"
	"maps"
	"slices"

	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/client"
)

// scanLimit is more than the number of keys under a prefix.
const scanLimit = 100

// keys returns the four keys under the prefix. The tests split the range between the second and the third.
func (p *probe) keys() (a, b, y, z string) {
	return p.prefix + "a", p.prefix + "b", p.prefix + "y", p.prefix + "z"
}

// end returns the first key after all that have the prefix.
func (p *probe) end() string {
	end := []byte(p.prefix)
	end[len(end)-1]++
	return string(end)
}

// write stores the value under each key, in both spaces.
func (p *probe) write(ctx context.Context) error {
	a, b, y, z := p.keys()
	report("raw put", nil, p.raw.Put(ctx, []byte(a), []byte(p.value)))
	report("raw batch put", nil, p.raw.BatchPut(ctx, client.Bytes(b, y), client.Bytes(p.value, p.value)))
	_, _, err := p.raw.CompareAndSwap(ctx, []byte(z), nil, []byte(p.value))
	report("raw compare and swap", nil, err)

	report("txn commit in one phase", nil, put(ctx, p.store, client.OnePhase, p.value, a))
	report("txn commit in two phases", nil, put(ctx, p.store, client.TwoPhase, p.value, a, z))
	report("txn async commit", nil, put(ctx, p.store, client.Async, p.value, b, y))
	txn, err := client.Begin(p.store, client.Pessimistic, client.TwoPhase)
	if err != nil {
		return err
	}
	_, err = txn.GetForUpdate(a)
	report("txn pessimistic lock", nil, err)
	return txn.Rollback()
}

func put(ctx context.Context, store *txnkv.Client, protocol client.Protocol, value string, keys ...string) error {
	txn, err := client.Begin(store, client.Optimistic, protocol)
	if err != nil {
		return err
	}
	for _, key := range keys {
		if err := txn.Put(key, value); err != nil {
			return err
		}
	}
	return txn.Commit(ctx)
}

// read reports the values that each kind of read finds.
func (p *probe) read(ctx context.Context) error {
	a, b, y, z := p.keys()
	start, end := []byte(p.prefix), []byte(p.end())
	value, err := p.raw.Get(ctx, []byte(a))
	report("raw get", present(value), err)
	values, err := p.raw.BatchGet(ctx, client.Bytes(a, b, y, z))
	report("raw batch get", present(values...), err)
	_, values, err = p.raw.Scan(ctx, start, end, scanLimit)
	report("raw scan", present(values...), err)
	_, values, err = p.raw.ReverseScan(ctx, end, start, scanLimit)
	report("raw reverse scan", present(values...), err)

	snapshot, err := p.snapshot(ctx)
	if err != nil {
		return err
	}
	rows, err := client.Scan(snapshot, p.prefix, p.end())
	report("txn scan", valuesOf(rows), err)
	rows, err = client.ReverseScan(snapshot, p.prefix, p.end())
	report("txn reverse scan", valuesOf(rows), err)
	text, err := client.Get(snapshot, a)
	report("txn get", present(text), err)
	found, err := client.BatchGet(snapshot, a, b, y, z)
	report("txn batch get", present(slices.Collect(maps.Values(found))...), err)
	return nil
}

// unbounded scans from the prefix to the end of each space.
func (p *probe) unbounded(ctx context.Context) error {
	_, values, err := p.raw.Scan(ctx, []byte(p.prefix), nil, scanLimit)
	report("raw scan", present(values...), err)
	snapshot, err := p.snapshot(ctx)
	if err != nil {
		return err
	}
	rows, err := client.Scan(snapshot, p.prefix, "")
	report("txn scan", valuesOf(rows), err)
	return nil
}

// delete removes every key. Each call has its own keys, so the remaining ones show which call had no effect.
func (p *probe) delete(ctx context.Context) error {
	a, b, y, _ := p.keys()
	report("raw delete", nil, p.raw.Delete(ctx, []byte(a)))
	report("raw batch delete", nil, p.raw.BatchDelete(ctx, client.Bytes(b)))
	report("raw delete range", nil, p.raw.DeleteRange(ctx, []byte(b+"0"), []byte(p.end())))

	txn, err := p.store.Begin()
	if err != nil {
		return err
	}
	if err := txn.Delete([]byte(y)); err != nil {
		return err
	}
	report("txn delete", nil, txn.Commit(ctx))
	_, err = p.store.DeleteRange(ctx, []byte(p.prefix), []byte(y), 1)
	report("txn delete range at the start", nil, err)
	_, err = p.store.DeleteRange(ctx, []byte(y+"0"), []byte(p.end()), 1)
	report("txn delete range at the end", nil, err)
	return nil
}

func (p *probe) snapshot(ctx context.Context) (*txnkv.KVSnapshot, error) {
	now, err := p.store.GetTimestamp(ctx)
	if err != nil {
		return nil, err
	}
	return p.store.GetSnapshot(now), nil
}

// present returns the values that are not empty. The probe never stores an empty one.
func present[Value string | []byte](values ...Value) []string {
	texts := []string{}
	for _, value := range values {
		if len(value) > 0 {
			texts = append(texts, string(value))
		}
	}
	return texts
}

func valuesOf(rows []client.Row) []string {
	values := []string{}
	for _, row := range rows {
		values = append(values, row.Value)
	}
	return values
}
