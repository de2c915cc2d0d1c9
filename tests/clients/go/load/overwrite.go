package main

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"time"

	tikverr "github.com/tikv/client-go/v2/error"

	"cribwork/tests/clients/go/internal/client"
)

type putFunc func(ctx context.Context, key, value []byte) error

// overwrite puts random keys, raw or each in a transaction, at most -rate each second. A writer that has fallen behind
// does not catch up, so the reported rate shows every pause.
func overwrite(o options) (*report, error) {
	put, err := connectPut(o)
	if err != nil {
		return nil, err
	}
	var turns <-chan time.Time
	if o.rate > 0 {
		turns = pace(o)
	}
	var conflicts atomic.Int64
	result, err := drive(o, func(ctx context.Context, random *rand.ChaCha8) (int, error) {
		if turns != nil {
			<-turns
		}
		for {
			key, value := append(o.key(rand.N(o.keys)), o.suffix...), o.value(random)
			err := repeated(func() error { return put(ctx, key, value) })
			if !tikverr.IsErrWriteConflict(err) {
				return 1, err
			}
			conflicts.Add(1)
		}
	})
	result.Conflicts = conflicts.Load()
	return result, err
}

// pace offers -rate turns each second, and drops those for which no worker is free.
func pace(o options) <-chan time.Time {
	turns := make(chan time.Time, o.workers)
	go func() {
		begun, offered := time.Now(), 0
		for now := range time.Tick(time.Millisecond) {
			for ; float64(offered) < now.Sub(begun).Seconds()*float64(o.rate); offered++ {
				select {
				case turns <- now:
				default:
				}
			}
		}
	}()
	return turns
}

func connectPut(o options) (putFunc, error) {
	if !o.isTransactional {
		raw, err := connectRaw(o)
		return func(ctx context.Context, key, value []byte) error { return raw.Put(ctx, key, value) }, err
	}
	store, err := client.ConnectTxn(o.endpoints, nil)
	return func(ctx context.Context, key, value []byte) error {
		txn, err := store.Begin()
		if err != nil {
			return err
		}
		txn.SetEnable1PC(true)
		if err := txn.Set(key, value); err != nil {
			return err
		}
		return txn.Commit(ctx)
	}, err
}
