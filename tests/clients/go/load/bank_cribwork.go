//go:build !v207

package main

import (
	"context"
	"strconv"

	cribwork "cribwork.invalid/cribwork.git/clients/go"

	"cribwork/tests/clients/go/internal/client"
)

// cribworkBank uses Cribwork's own Go client, which needs a newer gRPC than client-go v2.0.7 has.
type cribworkBank struct{ db *cribwork.DB }

func init() {
	bankClients["cribwork"] = func(endpoints []string) (bankClient, error) {
		db, err := cribwork.Open(cribwork.Config{Endpoints: endpoints})
		return cribworkBank{db}, err
	}
}

func (b cribworkBank) timestamp() (uint64, error) {
	return b.db.Snapshot().Timestamp(context.Background())
}

func (b cribworkBank) open(accounts []string) error {
	return b.db.Run(context.Background(), func(tx *cribwork.Txn) error {
		for _, account := range accounts {
			tx.PutInt([]byte(account), openingBalance)
		}
		return nil
	})
}

func (b cribworkBank) move(ctx context.Context, payer, payee string, amount int) (conflicts int, err error) {
	from, to, runs := []byte(payer), []byte(payee), 0
	err = b.db.Run(ctx, func(tx *cribwork.Txn) error {
		runs++
		balances, err := parseBalances(tx.GetMany(ctx, from, to))
		if err != nil {
			return err
		}
		moved := min(amount, balances[0])
		tx.PutInt(from, int64(balances[0]-moved))
		tx.PutInt(to, int64(balances[1]+moved))
		return nil
	})
	return runs - 1, err
}

func (b cribworkBank) update(ctx context.Context, reads []string, decide change) (conflicts int, err error) {
	runs := 0
	err = b.db.Run(ctx, func(tx *cribwork.Txn) error {
		runs++
		found, err := tx.GetMany(ctx, client.Bytes(reads...)...)
		if err != nil {
			return err
		}
		values := make([]string, len(found))
		for i, value := range found {
			values[i] = string(value)
		}
		writes, err := decide(values)
		for _, it := range writes {
			tx.Put([]byte(it.key), []byte(it.value))
		}
		return err
	})
	return runs - 1, err
}

func (b cribworkBank) balancesAt(ts uint64, accounts []string) ([]int, error) {
	keys := make([][]byte, len(accounts))
	for i, account := range accounts {
		keys[i] = []byte(account)
	}
	return parseBalances(b.db.SnapshotAt(ts).GetMany(context.Background(), keys...))
}

func parseBalances(values [][]byte, err error) ([]int, error) {
	balances := make([]int, len(values))
	for i := 0; err == nil && i < len(values); i++ {
		balances[i], err = strconv.Atoi(string(values[i]))
	}
	return balances, err
}
