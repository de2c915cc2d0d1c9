package workload

import (
	"fmt"
	"maps"

	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/client"
	"cribwork/tests/clients/go/internal/history"
)

func readReceipts(snapshot *txnkv.KVSnapshot, workload string) (map[string]string, error) {
	receipts := make(map[string]string)
	for group := range groupCount {
		prefix := groupPrefix(workload, group)
		rows, err := client.Scan(snapshot, prefix+"r", prefix+"s")
		if err != nil {
			return nil, err
		}
		for _, row := range rows {
			receipts[row.Key] = row.Value
		}
	}
	return receipts, nil
}

// brokenPromises compares what the clients were told with the receipts that exist.
func brokenPromises(entries []history.Entry, receipts map[string]string) (broken []string) {
	unclaimed := maps.Clone(receipts)
	for _, entry := range entries {
		_, exists := receipts[entry.Receipt]
		delete(unclaimed, entry.Receipt)
		switch {
		case entry.Receipt != "" && entry.Outcome == history.OK && !exists:
			broken = append(broken, fmt.Sprintf("acknowledged but missing: %s, start %d", entry.Receipt, entry.Op.StartTS))
		case entry.Outcome == history.Failed && exists:
			broken = append(broken, fmt.Sprintf("failed but visible: %s, start %d: %s", entry.Receipt, entry.Op.StartTS, entry.Error))
		}
	}
	for receipt := range unclaimed {
		broken = append(broken, "no client tried to commit "+receipt)
	}
	return broken
}

// settle replaces the unknown outcome of each commit by what its receipt shows. The checkers then also
// prove that such a commit took effect as a whole or not at all. The snapshot of the receipts must have
// been taken before the time at, and after every read of the entries.
func settle(entries []history.Entry, receipts map[string]string, at int64) {
	for i := range entries {
		entry := &entries[i]
		if entry.Outcome != history.Unknown || entry.Receipt == "" {
			continue
		}
		entry.Outcome, entry.Complete = history.Failed, at
		if _, exists := receipts[entry.Receipt]; exists {
			entry.Outcome = history.OK
		}
	}
}
