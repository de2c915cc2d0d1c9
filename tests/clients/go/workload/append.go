package workload

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/client"
	"cribwork/tests/clients/go/internal/history"
)

// listLifetime is how long the clients use one set of lists. Every read records a whole list, so lists
// must stay short.
const listLifetime = 4 * time.Second

func listNames(keys []int) []string {
	generation := history.Now() / listLifetime.Nanoseconds()
	var names []string
	for _, key := range keys {
		names = append(names, fmt.Sprintf("%s/%d", keyName("append", key), generation))
	}
	return names
}

// listRead decodes numbers that are joined by commas. A damaged one becomes an element that no client
// appends, which the checker reports.
func listRead(key, value string) history.Op {
	step := history.Op{Kind: "list", Key: key}
	if value != "" {
		for number := range strings.SplitSeq(value, ",") {
			element, _ := strconv.ParseUint(number, 10, 64)
			step.Elements = append(step.Elements, element)
		}
	}
	return step
}

// appendToLists reads some lists, and appends to the first and to about half of the others. A pessimistic
// transaction locks every list that it reads: mixing locked reads with snapshot reads gives no snapshot.
func appendToLists(w *worker) {
	keys := pickKeys(1 + rand.N(keysPerGroup))
	w.transact(keys[0], func(txn *client.Txn) (history.Op, string, error) {
		op := history.Op{Kind: "txn"}
		for i, list := range listNames(keys) {
			value, err := txn.GetForUpdate(list)
			if err != nil {
				return op, "", err
			}
			op.Steps = append(op.Steps, listRead(list, value))
			if i > 0 && rand.N(2) == 0 {
				continue
			}
			element := w.unique()
			op.Steps = append(op.Steps, history.Op{Kind: "append", Key: list, Element: element})
			if err := txn.Put(list, strings.TrimPrefix(fmt.Sprintf("%s,%d", value, element), ",")); err != nil {
				return op, "", err
			}
		}
		return op, "append", nil
	})
}

func readLists(w *worker) {
	w.view(func(snapshot *txnkv.KVSnapshot) (history.Op, error) {
		return getLists(snapshot, listNames(pickKeys(keysPerGroup)))
	})
}

func getLists(snapshot *txnkv.KVSnapshot, lists []string) (history.Op, error) {
	values, err := client.BatchGet(snapshot, lists...)
	op := history.Op{Kind: "txn"}
	for _, list := range lists {
		op.Steps = append(op.Steps, listRead(list, values[list]))
	}
	return op, err
}
