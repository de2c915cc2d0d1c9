package workload

import (
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"cribwork/tests/clients/go/internal/client"
	"cribwork/tests/clients/go/internal/cluster"
	"cribwork/tests/clients/go/internal/history"
)

// maxReported bounds how many broken promises a failure lists.
const maxReported = 10

func judgeRaw(t *testing.T, c *cluster.Cluster, entries []history.Entry) {
	raw, err := client.ConnectRaw(c.Endpoints(), nil)
	require.NoError(t, err)
	defer raw.Close()
	finals, err := finalRawReads(raw)
	require.NoError(t, err)
	judgeHistory(t, c.Dir, "raw", entries, finals)
}

// judgeTransactions reads the final state of all workloads from one snapshot and judges their histories.
func judgeTransactions(t *testing.T, c *cluster.Cluster, m mode, entries map[string][]history.Entry) {
	store, err := client.ConnectTxn(c.Endpoints(), nil)
	require.NoError(t, err)
	defer store.Close()
	timestamp, err := store.GetTimestamp(t.Context())
	require.NoError(t, err)
	snapshot, takenAt := store.GetSnapshot(timestamp), history.Now()

	for _, name := range m.Workloads {
		receipts, err := readReceipts(snapshot, name)
		require.NoError(t, err)
		broken := brokenPromises(entries[name], receipts)
		assert.Zero(t, len(broken), "%s:\n%s", name, strings.Join(broken[:min(len(broken), maxReported)], "\n"))
		settle(entries[name], receipts, takenAt)

		finals, err := finalTxnReads(store, timestamp, name, entries[name])
		require.NoError(t, err)
		judgeHistory(t, c.Dir, name, entries[name], finals)

		if name == "bank" {
			replayed, err := replayTransfers(receipts)
			require.NoError(t, err)
			final, err := batchGetBalances(snapshot)
			require.NoError(t, err)
			assert.Equal(t, replayed, final.Balances, "the receipts must add up to the balances")
		}
	}

	// Garbage collection must remove the locks of the dead clients. That may grant a new lock to a request of theirs
	// that still waits on the server, so only the earlier locks count.
	before, err := client.Locks(store, "a", "z")
	require.NoError(t, err)
	_, err = store.GC(t.Context(), timestamp)
	require.NoError(t, err)
	after, err := client.Locks(store, "a", "z")
	require.NoError(t, err)
	for _, lock := range after {
		assert.NotContains(t, before, lock, "a lock outlived garbage collection")
	}
}

func judgeHistory(t *testing.T, dir, workload string, entries []history.Entry, finals []history.Operation) {
	var operations []history.Operation
	for _, entry := range entries {
		operations = append(operations, entry.Operation)
		require.NotContains(t, entry.Error, "aborts txn: refused: ", "the workloads send nothing that the server may refuse")
	}
	operations = append(operations, finals...)
	assert.NoError(t, checkWithCribwork(dir, workload, operations))
	if strings.Contains(workloads[workload].checkers, "linearizable") {
		assert.Equal(t, porcupine.Ok, checkWithPorcupine(operations), "porcupine on %s", workload)
	}
}

func checkWithCribwork(dir, workload string, operations []history.Operation) error {
	path := filepath.Join(dir, workload+".jsonl")
	if err := history.Write(path, operations); err != nil {
		return err
	}
	_, err := cluster.Run("workload", "check", path, "--require", workloads[workload].checkers, "--bank-total", strconv.Itoa(bankTotal))
	return err
}
