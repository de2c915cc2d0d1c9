package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"
	"time"
)

// These equal the values of `cribwork workload bank`.
const (
	openingBalance = 1000
	amountMax      = 100
	openBatch      = 256
	checkInterval  = 500 * time.Millisecond
)

type write struct{ key, value string }

// change decides a transaction's writes from the values that it has read. An absent key has the value "".
type change func(values []string) ([]write, error)

// bankClient runs the transactions of the bank and of the shop.
type bankClient interface {
	timestamp() (uint64, error)
	open(accounts []string) error
	// move reads both balances and writes both. It retries conflicts, and returns their number.
	move(ctx context.Context, payer, payee string, amount int) (conflicts int, err error)
	balancesAt(ts uint64, accounts []string) ([]int, error)
	// update reads all keys in one call, and commits the change. It retries conflicts, and returns their number.
	update(ctx context.Context, reads []string, decide change) (conflicts int, err error)
}

var bankClients = map[string]func(endpoints []string) (bankClient, error){"client-go": connectTiKV}

// bank has the keys of `cribwork workload bank`, so its accounts spread over the ranges that the workload splits.
type bank struct {
	client    bankClient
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
		conflicts, err := b.client.move(ctx, b.accounts[payer], b.accounts[payee], 1+rand.N(amountMax))
		b.conflicts.Add(int64(conflicts))
		return 1, err
	})
	close(stop)
	result.Conflicts, result.MiB = b.conflicts.Load(), 0
	return result, errors.Join(err, <-watched, b.checkTotal())
}

// read runs transactions that read one account, and write nothing.
func read(o options) (*report, error) {
	b, err := openBank(o)
	if err != nil {
		return nil, err
	}
	opening := strconv.Itoa(openingBalance)
	o.valueBytes = 0
	return drive(o, func(ctx context.Context, _ *rand.ChaCha8) (int, error) {
		account := b.accounts[rand.N(o.keys)]
		_, err := b.client.update(ctx, []string{account}, func(values []string) ([]write, error) {
			if values[0] != opening {
				return nil, fmt.Errorf("account %q has the balance %q", account, values[0])
			}
			return nil, nil
		})
		return 1, err
	})
}

func connectBank(o options) (bankClient, error) {
	connect := bankClients[o.client]
	if connect == nil {
		return nil, fmt.Errorf("there is no client %q", o.client)
	}
	return connect(o.endpoints)
}

// spreadKey returns one of `count` keys that are evenly spaced among those of `cribwork workload bank`.
func spreadKey(prefix string, number, count int) []byte {
	return binary.BigEndian.AppendUint32([]byte(prefix+"bank"), uint32(uint64(number)<<32/uint64(count)))
}

func openBank(o options) (*bank, error) {
	client, err := connectBank(o)
	if err != nil {
		return nil, err
	}
	run, err := client.timestamp()
	if err != nil {
		return nil, err
	}
	b := &bank{client: client}
	for number := range o.keys {
		key := spreadKey(o.prefix, number, o.keys)
		b.accounts = append(b.accounts, string(binary.BigEndian.AppendUint64(key, run)))
	}
	for batch := range slices.Chunk(b.accounts, openBatch) {
		if err := client.open(batch); err != nil {
			return nil, err
		}
	}
	return b, nil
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
	ts, err := b.client.timestamp()
	if err != nil {
		return err
	}
	balances, err := b.client.balancesAt(ts, b.accounts)
	total, expected := 0, len(b.accounts)*openingBalance
	for _, balance := range balances {
		total += balance
	}
	if err == nil && total != expected {
		return fmt.Errorf("at snapshot %d the total is %d, not %d", ts, total, expected)
	}
	return err
}
