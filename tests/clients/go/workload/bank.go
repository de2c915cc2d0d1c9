package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"

	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/client"
	"cribwork/tests/clients/go/internal/history"
)

const (
	openingBalance = 10_000
	bankTotal      = keyCount * openingBalance
	// receiptFormat holds the payer, the payee and the amount.
	receiptFormat = "%s %s %d"
)

// openAccounts gives every account its opening balance.
func openAccounts(store *txnkv.Client) (history.Entry, error) {
	operation := history.Operation{Invoke: history.Now(), Outcome: history.OK, Op: history.Op{Kind: "txn"}}
	txn, err := client.Begin(store, client.Optimistic, client.TwoPhase)
	if err != nil {
		return history.Entry{}, err
	}
	for _, account := range keyNames("bank") {
		err = errors.Join(err, setBalance(txn, &operation.Op, account, openingBalance))
	}
	err = errors.Join(err, txn.Commit(context.Background()))
	operation.Complete, operation.Op.StartTS, operation.Op.CommitTS = history.Now(), txn.StartTS(), txn.CommitTS
	return history.Entry{Operation: operation, Workload: "bank"}, err
}

func setBalance(txn *client.Txn, op *history.Op, account string, balance int64) error {
	value := strconv.FormatInt(balance, 10)
	op.Steps = append(op.Steps, history.Op{Kind: "put", Key: account, Value: history.Value(value)})
	return txn.Put(account, value)
}

// parseBalance returns -1 for a missing or damaged account, which the bank checker reports as negative.
func parseBalance(value string) int64 {
	balance, err := strconv.ParseInt(value, 10, 64)
	if err != nil {
		return -1
	}
	return balance
}

func transfer(w *worker) {
	keys := pickKeys(2)
	payer, payee := keyName("bank", keys[0]), keyName("bank", keys[1])
	w.transact(keys[0], func(txn *client.Txn) (history.Op, string, error) {
		op := history.Op{Kind: "txn"}
		balances := make(map[string]int64)
		for _, account := range []string{payer, payee} {
			value, err := txn.GetForUpdate(account)
			if err != nil {
				return op, "", err
			}
			op.Steps = append(op.Steps, history.Op{Kind: "get", Key: account, Value: history.Value(value)})
			balances[account] = parseBalance(value)
		}
		amount := min(1+rand.Int64N(500), balances[payer])
		err := errors.Join(setBalance(txn, &op, payer, balances[payer]-amount), setBalance(txn, &op, payee, balances[payee]+amount))
		return op, fmt.Sprintf(receiptFormat, payer, payee, amount), err
	})
}

func readBalances(w *worker) {
	w.view(pick([]func(*txnkv.KVSnapshot) (history.Op, error){batchGetBalances, scanBalances}))
}

func batchGetBalances(snapshot *txnkv.KVSnapshot) (history.Op, error) {
	values, err := client.BatchGet(snapshot, keyNames("bank")...)
	op := history.Op{Kind: "bank", Balances: make(map[string]int64)}
	for account, value := range values {
		op.Balances[account] = parseBalance(value)
	}
	return op, err
}

func scanBalances(snapshot *txnkv.KVSnapshot) (history.Op, error) {
	op := history.Op{Kind: "bank", Balances: make(map[string]int64)}
	for group := range groupCount {
		prefix := groupPrefix("bank", group)
		rows, err := client.Scan(snapshot, prefix+"k", prefix+"l")
		if err != nil {
			return op, err
		}
		for _, row := range rows {
			op.Balances[row.Key] = parseBalance(row.Value)
		}
	}
	return op, nil
}

// replayTransfers returns the balances that the receipts add up to.
func replayTransfers(receipts map[string]string) (map[string]int64, error) {
	balances := make(map[string]int64)
	for _, account := range keyNames("bank") {
		balances[account] = openingBalance
	}
	for key, receipt := range receipts {
		var payer, payee string
		var amount int64
		if _, err := fmt.Sscanf(receipt, receiptFormat, &payer, &payee, &amount); err != nil {
			return nil, fmt.Errorf("receipt %s holds %q: %w", key, receipt, err)
		}
		balances[payer] -= amount
		balances[payee] += amount
	}
	return balances, nil
}
