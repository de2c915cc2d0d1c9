package workload

import (
	"context"
	"maps"
	"slices"

	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/history"
)

// maxRereads bounds how many of the bank's snapshots are read a second time.
const maxRereads = 200

// finalReads collects the reads that end a history. It stops at the first error.
type finalReads struct {
	operations []history.Operation
	err        error
}

func (f *finalReads) add(timestamp uint64, read func() (history.Op, error)) {
	if f.err != nil {
		return
	}
	operation := history.Operation{Invoke: history.Now(), Outcome: history.OK, Final: true}
	operation.Op, f.err = read()
	operation.Op.StartTS, operation.Complete = timestamp, history.Now()
	f.operations = append(f.operations, operation)
}

func finalRawReads(raw *rawkv.Client) ([]history.Operation, error) {
	var reads finalReads
	for _, key := range keyNames("raw") {
		reads.add(0, func() (history.Op, error) {
			value, err := raw.Get(context.Background(), []byte(key))
			return history.Op{Kind: "get", Key: key, Value: history.Value(value)}, err
		})
	}
	return reads.operations, reads.err
}

// finalTxnReads reads every key of a workload at the timestamp.
func finalTxnReads(store *txnkv.Client, timestamp uint64, workload string, entries []history.Entry) ([]history.Operation, error) {
	var reads finalReads
	snapshot := store.GetSnapshot(timestamp)
	switch workload {
	case "register":
		for _, key := range keyNames(workload) {
			reads.add(timestamp, func() (history.Op, error) { return getRegister(snapshot, key) })
		}
	case "append":
		reads.add(timestamp, func() (history.Op, error) { return getLists(snapshot, listsOf(entries)) })
	case "bank":
		reads.add(timestamp, func() (history.Op, error) { return getAccounts(snapshot) })
		reads.add(timestamp, func() (history.Op, error) { return batchGetBalances(snapshot) })
		// A snapshot never changes, so the checker compares these reads with the first ones.
		for _, earlier := range sampleSnapshots(entries) {
			reads.add(earlier, func() (history.Op, error) { return batchGetBalances(store.GetSnapshot(earlier)) })
		}
	}
	return reads.operations, reads.err
}

func getAccounts(snapshot *txnkv.KVSnapshot) (history.Op, error) {
	op := history.Op{Kind: "txn"}
	for _, account := range keyNames("bank") {
		step, err := getRegister(snapshot, account)
		if err != nil {
			return op, err
		}
		op.Steps = append(op.Steps, step)
	}
	return op, nil
}

func listsOf(entries []history.Entry) []string {
	lists := make(map[string]bool)
	for _, entry := range entries {
		for _, step := range entry.Op.Steps {
			lists[step.Key] = true
		}
	}
	return slices.Sorted(maps.Keys(lists))
}

func sampleSnapshots(entries []history.Entry) (sample []uint64) {
	var all []uint64
	for _, entry := range entries {
		if entry.Op.Kind == "bank" {
			all = append(all, entry.Op.StartTS)
		}
	}
	for i := 0; i < len(all); i += 1 + len(all)/maxRereads {
		sample = append(sample, all[i])
	}
	return sample
}
