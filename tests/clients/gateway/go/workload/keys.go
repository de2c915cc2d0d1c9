package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
)

const (
	accounts       = 32
	openingBalance = 1000
	// The lender's balance may be negative, so its transfers need no read.
	lender = 0
	shifts = 4
	// Without serializable scans, two transactions could each remove or add a member of one shift.
	membersMin, membersMax = 1, 2
	receiptSuffix          = "/receipt"
)

// layout is the prefix of all keys. A name is a key without it.
type layout string

func (l layout) key(name string) []byte         { return []byte(string(l) + name) }
func (l layout) name(key []byte) string         { return strings.TrimPrefix(string(key), string(l)) }
func (l layout) span(name string) cribwork.Span { return cribwork.Prefix(l.key(name)) }

func account(number int) string { return fmt.Sprintf("account/%02d", number) }
func shift(number int) string   { return fmt.Sprintf("shift/%d/", number) }

func setUp(ctx context.Context, db *cribwork.DB, keys layout) error {
	return db.Run(ctx, func(tx *cribwork.Txn) error {
		for _, err := range tx.Scan(ctx, keys.span(""), cribwork.Limit(1)) {
			return errors.Join(err, errors.New("the prefix must have no keys"))
		}
		for number := range accounts {
			tx.PutInt(keys.key(account(number)), openingBalance)
		}
		for number := range shifts {
			tx.PutInt(keys.key(shift(number)+"first"), 1)
		}
		return nil
	})
}

// state has integers by name.
type state map[string]int64

// numberOf returns the integer of a value. For the receipt of a one-shot transaction, it is the length.
func numberOf(name string, value []byte) (int64, error) {
	if strings.HasSuffix(name, receiptSuffix) {
		return int64(len(value)), nil
	}
	return cribwork.Int(value)
}

func readAll(ctx context.Context, snapshot *cribwork.Snapshot, keys layout, prefixes ...string) (state, error) {
	found := state{}
	for _, prefix := range prefixes {
		for row, err := range snapshot.Scan(ctx, keys.span(prefix)) {
			if err == nil {
				name := keys.name(row.Key)
				found[name], err = numberOf(name, row.Value)
			}
			if err != nil {
				return nil, err
			}
		}
	}
	return found, nil
}

// check reports the invariants that the accounts and the shifts violate.
func (s state) check(j *journal, where string) {
	var total int64
	for number := range accounts {
		balance := s[account(number)]
		if total += balance; balance < 0 && number != lender {
			j.anomaly("%s: %s has %d", where, account(number), balance)
		}
	}
	if total != accounts*openingBalance {
		j.anomaly("%s: the total is %d, not %d", where, total, accounts*openingBalance)
	}
	for number := range shifts {
		members, prefix := 0, shift(number)
		for name := range s {
			if strings.HasPrefix(name, prefix) {
				members++
			}
		}
		if members < membersMin || members > membersMax {
			j.anomaly("%s: %s has %d members", where, prefix, members)
		}
	}
}
