package workload

import (
	"math/rand/v2"
	"strconv"

	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/client"
	"cribwork/tests/clients/go/internal/history"
)

// Under snapshot isolation, transactions on a single register are linearizable. So the history shows each
// as the register operation that it performs, and the linearizability checkers judge it.

func (w *worker) uniqueValue() history.Value {
	return history.Value(strconv.FormatUint(w.unique(), 10))
}

func writeRegister(w *worker) {
	key := rand.N(keyCount)
	op := history.Op{Kind: pick([]string{"put", "cas", "cas", "cas", "delete"}), Key: keyName("register", key)}
	w.transact(key, func(txn *client.Txn) (history.Op, string, error) {
		if op.Kind == "cas" || txn.IsPessimistic() {
			found, err := txn.GetForUpdate(op.Key)
			if err != nil {
				return op, "", err
			}
			op.Expected, op.Previous, op.Swapped = history.Value(found), history.Value(found), true
		}
		if op.Kind == "delete" {
			return op, op.Kind, txn.Delete([]byte(op.Key))
		}
		op.Value = w.uniqueValue()
		return op, op.Kind, txn.Put(op.Key, string(op.Value))
	})
}

func readRegister(w *worker) {
	w.view(func(snapshot *txnkv.KVSnapshot) (history.Op, error) {
		return getRegister(snapshot, pick(keyNames("register")))
	})
}

func getRegister(snapshot *txnkv.KVSnapshot, key string) (history.Op, error) {
	value, err := client.Get(snapshot, key)
	return history.Op{Kind: "get", Key: key, Value: history.Value(value)}, err
}
