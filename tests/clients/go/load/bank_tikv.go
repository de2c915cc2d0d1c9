package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/client"
)

// tikvBank uses client-go's optimistic transactions, with async commit and one-phase commit.
type tikvBank struct{ store *txnkv.Client }

func connectTiKV(endpoints []string) (bankClient, error) {
	store, err := client.ConnectTxn(endpoints, nil)
	return tikvBank{store}, err
}

func (b tikvBank) timestamp() (uint64, error) { return b.store.GetTimestamp(context.Background()) }

func (b tikvBank) begin() (*txnkv.KVTxn, error) {
	txn, err := b.store.Begin()
	if err == nil {
		txn.SetEnableAsyncCommit(true)
		txn.SetEnable1PC(true)
	}
	return txn, err
}

func (b tikvBank) open(accounts []string) error {
	txn, err := b.begin()
	for i := 0; err == nil && i < len(accounts); i++ {
		err = setBalance(txn, accounts[i], openingBalance)
	}
	if err != nil {
		return err
	}
	return txn.Commit(context.Background())
}

func (b tikvBank) move(ctx context.Context, payer, payee string, amount int) (conflicts int, err error) {
	return retryConflicts(func() error { return b.attempt(ctx, payer, payee, amount) })
}

// update has snapshot isolation: it does not check the keys that it has only read.
func (b tikvBank) update(ctx context.Context, reads []string, decide change) (conflicts int, err error) {
	return retryConflicts(func() error {
		txn, err := b.begin()
		if err != nil {
			return err
		}
		found, err := client.BatchGet(txn.GetSnapshot(), reads...)
		if err != nil {
			return err
		}
		values := make([]string, len(reads))
		for i, key := range reads {
			values[i] = found[key]
		}
		writes, err := decide(values)
		for i := 0; err == nil && i < len(writes); i++ {
			err = txn.Set([]byte(writes[i].key), []byte(writes[i].value))
		}
		if err != nil {
			return err
		}
		return txn.Commit(ctx)
	})
}

// retryConflicts has the backoff of Cribwork's clients.
func retryConflicts(attempt func() error) (conflicts int, err error) {
	for longest := 2 * time.Millisecond; ; longest = min(2*longest, 50*time.Millisecond) {
		if err := attempt(); !tikverr.IsErrWriteConflict(err) {
			return conflicts, err
		}
		conflicts++
		time.Sleep(longest/2 + rand.N(longest/2))
	}
}

// attempt writes both keys that it reads, so snapshot isolation makes it serializable.
func (b tikvBank) attempt(ctx context.Context, payer, payee string, amount int) error {
	txn, err := b.begin()
	if err != nil {
		return err
	}
	balances, err := readBalances(txn.GetSnapshot(), payer, payee)
	if err != nil {
		return err
	}
	amount = min(amount, balances[0])
	err = errors.Join(setBalance(txn, payer, balances[0]-amount), setBalance(txn, payee, balances[1]+amount))
	if err != nil {
		return err
	}
	return txn.Commit(ctx)
}

func (b tikvBank) balancesAt(ts uint64, accounts []string) ([]int, error) {
	return readBalances(b.store.GetSnapshot(ts), accounts...)
}

func setBalance(txn *txnkv.KVTxn, account string, balance int) error {
	return txn.Set([]byte(account), []byte(strconv.Itoa(balance)))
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
