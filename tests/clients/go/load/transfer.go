package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"time"

	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/client"
)

// These equal the values of `cribwork workload bank`.
const (
	openingBalance = 1000
	amountMax      = 100
	openBatch      = 256
	checkInterval  = 500 * time.Millisecond
)

// bank has the keys of `cribwork workload bank`, so its accounts spread over the ranges that the workload splits.
type bank struct {
	store     *txnkv.Client
	accounts  []string
	conflicts atomic.Int64
}

func transfer(o options) (*report, error) {
	if o.keys < 2 {
		return nil, errors.New("transfers need at least two keys")
	}
	b, err := openBank(o)
	if err != nil {
		return nil, err
	}
	stop, watched := make(chan struct{}), make(chan error)
	go func() { watched <- b.watchTotal(stop) }()
	result, err := drive(o, func(ctx context.Context, _ *rand.ChaCha8) (int, error) {
		payer := rand.N(o.keys)
		payee := (payer + 1 + rand.N(o.keys-1)) % o.keys
		return 1, b.move(ctx, b.accounts[payer], b.accounts[payee], 1+rand.N(amountMax))
	})
	close(stop)
	result.Conflicts, result.MiB = b.conflicts.Load(), 0
	return result, errors.Join(err, <-watched, b.checkTotal())
}

func openBank(o options) (*bank, error) {
	store, err := client.ConnectTxn(o.endpoints, nil)
	if err != nil {
		return nil, err
	}
	run, err := store.GetTimestamp(context.Background())
	if err != nil {
		return nil, err
	}
	b := &bank{store: store}
	for number := range uint64(o.keys) {
		key := binary.BigEndian.AppendUint32([]byte(o.prefix+"bank"), uint32(number<<32/uint64(o.keys)))
		b.accounts = append(b.accounts, string(binary.BigEndian.AppendUint64(key, run)))
	}
	for first := 0; first < o.keys; first += openBatch {
		txn, err := client.Begin(store, client.Optimistic, client.OnePhase)
		for i := first; err == nil && i < min(first+openBatch, o.keys); i++ {
			err = txn.Put(b.accounts[i], strconv.Itoa(openingBalance))
		}
		if err == nil {
			err = txn.Commit(context.Background())
		}
		if err != nil {
			return nil, err
		}
	}
	return b, nil
}

// move retries conflicts, with the backoff of the Rust client.
func (b *bank) move(ctx context.Context, payer, payee string, amount int) error {
	for longest := 2 * time.Millisecond; ; longest = min(2*longest, 50*time.Millisecond) {
		if err := b.attempt(ctx, payer, payee, amount); !tikverr.IsErrWriteConflict(err) {
			return err
		}
		b.conflicts.Add(1)
		time.Sleep(longest/2 + rand.N(longest/2))
	}
}

// attempt writes both keys that it reads, so snapshot isolation makes it serializable.
func (b *bank) attempt(ctx context.Context, payer, payee string, amount int) error {
	txn, err := client.Begin(b.store, client.Optimistic, client.OnePhase)
	if err != nil {
		return err
	}
	balances, err := readBalances(txn.GetSnapshot(), payer, payee)
	if err != nil {
		return err
	}
	amount = min(amount, balances[0])
	err = errors.Join(txn.Put(payer, strconv.Itoa(balances[0]-amount)), txn.Put(payee, strconv.Itoa(balances[1]+amount)))
	if err != nil {
		return err
	}
	return txn.Commit(ctx)
}

func (b *bank) watchTotal(stop <-chan struct{}) error {
	for {
		select {
		case <-stop:
			return nil
		case <-time.After(checkInterval):
			if err := b.checkTotal(); err != nil {
				return err
			}
		}
	}
}

func (b *bank) checkTotal() error {
	ts, err := b.store.GetTimestamp(context.Background())
	if err != nil {
		return err
	}
	balances, err := readBalances(b.store.GetSnapshot(ts), b.accounts...)
	total, expected := 0, len(b.accounts)*openingBalance
	for _, balance := range balances {
		total += balance
	}
	if err == nil && total != expected {
		return fmt.Errorf("at snapshot %d the total is %d, not %d", ts, total, expected)
	}
	return err
}

func readBalances(snapshot *txnkv.KVSnapshot, accounts ...string) ([]int, error) {
	values, err := client.BatchGet(snapshot, accounts...)
	if err != nil {
		return nil, err
	}
	balances := make([]int, len(accounts))
	for i, account := range accounts {
		if balances[i], err = strconv.Atoi(values[account]); err != nil {
			return nil, fmt.Errorf("account %q: %w", account, err)
		}
	}
	return balances, nil
}
