package main

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync/atomic"

	"github.com/tikv/client-go/v2/rawkv"

	"cribwork/tests/clients/go/internal/client"
	"cribwork/tests/clients/go/internal/cluster"
)

// repeatsMax is how often a write with an unknown outcome is repeated. The reported gap includes that time.
const repeatsMax = 3

const scanRows = 50

func connectRaw(o options) (*rawkv.Client, error) {
	raw, err := client.ConnectRaw(o.endpoints, nil)
	if err != nil {
		return nil, err
	}
	raw.SetAtomicForCAS(false)
	if o.scansBeforeStart {
		_, err = countKeys(o, raw)
	}
	return raw, err
}

func fill(o options) (*report, error) {
	if o.isTransactional {
		return fillInTransactions(o)
	}
	raw, err := connectRaw(o)
	if err != nil {
		return nil, err
	}
	return fillWith(o, func(ctx context.Context, keys, values [][]byte) error {
		if len(keys) == 1 {
			return raw.Put(ctx, keys[0], values[0])
		}
		return raw.BatchPut(ctx, keys, values)
	})
}

func fillInTransactions(o options) (*report, error) {
	store, err := client.ConnectTxn(o.endpoints, nil)
	if err != nil {
		return nil, err
	}
	result, err := fillWith(o, func(ctx context.Context, keys, values [][]byte) error {
		txn, err := store.Begin()
		for i := 0; err == nil && i < len(keys); i++ {
			err = txn.Set(keys[i], values[i])
		}
		if err != nil {
			return err
		}
		return txn.Commit(ctx)
	})
	if err != nil {
		return nil, err
	}
	// client-go commits secondary keys in the background.
	return result, cluster.WaitUntil("no key is locked", func() error {
		locked, err := client.LockedKeys(store, o.prefix, string(o.end()))
		if err == nil && len(locked) > 0 {
			return fmt.Errorf("%d keys are", len(locked))
		}
		return err
	})
}

func fillWith(o options, write func(ctx context.Context, keys, values [][]byte) error) (*report, error) {
	var batches atomic.Int64
	return drive(o, func(ctx context.Context, random *rand.ChaCha8) (int, error) {
		var keys, values [][]byte
		number := o.first + int(batches.Add(1)-1)*o.batch*o.step
		for ; number < o.keys && len(keys) < o.batch; number += o.step {
			keys, values = append(keys, o.key(number)), append(values, o.value(random))
		}
		if len(keys) == 0 {
			return 0, nil
		}
		return len(keys), repeated(func() error { return write(ctx, keys, values) })
	})
}

// repeated calls write again while its outcome is unknown.
func repeated(write func() error) error {
	err := write()
	for left := repeatsMax; left > 0 && err != nil && strings.Contains(err.Error(), "undetermined"); left-- {
		fmt.Fprintln(os.Stderr, "load: repeating a write:", err)
		err = write()
	}
	return err
}

func get(o options) (*report, error) {
	raw, err := connectRaw(o)
	if err != nil {
		return nil, err
	}
	return drive(o, func(ctx context.Context, _ *rand.ChaCha8) (int, error) {
		key := o.key(rand.N(o.keys))
		value, err := raw.Get(ctx, key)
		if err == nil && len(value) != o.valueBytes {
			err = fmt.Errorf("%s has a value of %d bytes", key, len(value))
		}
		return 1, err
	})
}

func put(o options) (*report, error) {
	raw, err := connectRaw(o)
	if err != nil {
		return nil, err
	}
	return drive(o, func(ctx context.Context, random *rand.ChaCha8) (int, error) {
		return 1, raw.Put(ctx, o.key(rand.N(o.keys)), o.value(random))
	})
}

func scan(o options) (*report, error) {
	raw, err := connectRaw(o)
	if err != nil {
		return nil, err
	}
	return drive(o, func(ctx context.Context, _ *rand.ChaCha8) (int, error) {
		start := o.key(rand.N(o.keys))
		keys, _, err := raw.Scan(ctx, start, o.end(), scanRows)
		if err == nil && (len(keys) == 0 || !bytes.Equal(keys[0], start)) {
			err = fmt.Errorf("a scan from %q does not begin with that key", start)
		}
		return 1, err
	})
}

func count(o options) (*report, error) {
	raw, err := connectRaw(o)
	if err != nil {
		return nil, err
	}
	keys, err := countKeys(o, raw)
	return &report{Operations: keys, Complete: true}, err
}

func countKeys(o options, raw *rawkv.Client) (total int, err error) {
	const page = 1000
	for start := []byte(o.prefix); ; {
		keys, _, err := raw.Scan(context.Background(), start, o.end(), page, rawkv.ScanKeyOnly())
		for _, key := range keys {
			if bytes.Compare(key, start) < 0 {
				return total, fmt.Errorf("%s is repeated or out of order", key)
			}
			total, start = total+1, append(bytes.Clone(key), 0)
		}
		if err != nil || len(keys) < page {
			return total, err
		}
	}
}
