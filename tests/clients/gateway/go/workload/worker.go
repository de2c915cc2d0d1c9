package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
)

const amountMax = 400

var errDeclined = errors.New("the payer lacks the amount")

type worker struct {
	db      *cribwork.DB
	keys    layout
	journal *journal
	number  int
}

// run fails at an error that no outage explains.
func (w worker) run(ctx, stop context.Context) error {
	kinds := []func(context.Context, *operation) error{w.transfer, w.changeShift, w.lend, w.changeShift, w.transferAtOnce}
	for count := 0; stop.Err() == nil; count++ {
		if count%len(kinds) == 0 {
			if err := w.audit(ctx); err != nil && !errors.Is(err, context.DeadlineExceeded) {
				return err
			}
		}
		o := operation{name: fmt.Sprintf("op/%d/%d", w.number, count)}
		var unmet *cribwork.UnmetError
		switch err := kinds[count%len(kinds)](ctx, &o); {
		case err == nil:
			o.outcome = committed
		case errors.Is(err, cribwork.ErrOutcomeUnknown):
			o.outcome = unknown
		case errors.Is(err, errDeclined), errors.As(err, &unmet), errors.Is(err, context.DeadlineExceeded):
			o.outcome = notApplied
		default:
			return fmt.Errorf("%s: %w", o.name, err)
		}
		if !w.journal.record(o) {
			break
		}
	}
	return nil
}

func (w worker) audit(ctx context.Context) error {
	acknowledged, snapshot := w.journal.newestCommit(), w.db.Snapshot()
	found, err := readAll(ctx, snapshot, w.keys, "account/", "shift/")
	if err != nil {
		return err
	}
	ts, err := snapshot.Timestamp(ctx)
	if ts < acknowledged {
		w.journal.anomaly("the snapshot %d began after the commit %d", ts, acknowledged)
	}
	found.check(w.journal, fmt.Sprint("the snapshot ", ts))
	w.journal.update(func(s *summary) { s.Audits++ })
	return err
}

func (w worker) commit(ctx context.Context, o *operation, fn func(*cribwork.Txn) error) error {
	var last *cribwork.Txn
	err := w.db.Run(ctx, func(tx *cribwork.Txn) error {
		last = tx
		tx.Add(w.keys.key(o.name), 1)
		return fn(tx)
	})
	o.commitTS = last.CommitTimestamp()
	return err
}

// choose makes the operation a transfer from this payer, and returns the keys of both accounts.
func (w worker) choose(o *operation, payer int) (from, to []byte) {
	o.payer, o.payee, o.amount = payer, (payer+1+rand.N(accounts-1))%accounts, 1+rand.Int64N(amountMax)
	return w.keys.key(account(o.payer)), w.keys.key(account(o.payee))
}

func (w worker) transfer(ctx context.Context, o *operation) error {
	payer, payee := w.choose(o, rand.N(accounts))
	return w.commit(ctx, o, func(tx *cribwork.Txn) error {
		balance, err := tx.GetInt(ctx, payer)
		if err != nil {
			return err
		}
		if balance < o.amount {
			return errDeclined
		}
		tx.PutInt(payer, balance-o.amount)
		tx.Add(payee, o.amount)
		return nil
	})
}

// lend reads nothing, so no conflict would keep a repeat of its commit from being applied.
func (w worker) lend(ctx context.Context, o *operation) error {
	payer, payee := w.choose(o, lender)
	// Small loans keep the other balances low enough for some transfers to be declined.
	o.amount = 1
	return w.commit(ctx, o, func(tx *cribwork.Txn) error {
		tx.Add(payer, -o.amount)
		tx.Add(payee, o.amount)
		return nil
	})
}

func (w worker) transferAtOnce(ctx context.Context, o *operation) error {
	payer, payee := w.choose(o, rand.N(accounts))
	applied, err := w.db.Apply(ctx,
		cribwork.IfAtLeast(payer, o.amount), cribwork.Add(payer, -o.amount), cribwork.Add(payee, o.amount),
		cribwork.Add(w.keys.key(o.name), 1), cribwork.Receipt(w.keys.key(o.name+receiptSuffix)))
	o.commitTS = applied.CommitTimestamp
	return err
}

// changeShift adds a new member or removes any one, so concurrent changes of one shift often write different keys.
func (w worker) changeShift(ctx context.Context, o *operation) error {
	prefix := shift(rand.N(shifts))
	return w.commit(ctx, o, func(tx *cribwork.Txn) error {
		var members [][]byte
		for row, err := range tx.Scan(ctx, w.keys.span(prefix)) {
			if err != nil {
				return err
			}
			members = append(members, row.Key)
		}
		if len(members) < membersMax {
			tx.PutInt(w.keys.key(prefix+o.name), 1)
		} else {
			tx.Delete(members[rand.N(len(members))])
		}
		return nil
	})
}
