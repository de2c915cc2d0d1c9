package workload

import (
	"testing"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"

	"cribwork/tests/clients/go/internal/history"
)

// These tests show that the judges notice anomalies in what this package records.

// sequence returns acknowledged operations that ran one after the other. The last one is a final read.
func sequence(ops ...history.Op) (operations []history.Operation) {
	for i, op := range ops {
		at := int64(10 * (i + 1))
		operations = append(operations, history.Operation{Invoke: at, Complete: at + 1, Outcome: history.OK, Final: i == len(ops)-1, Op: op})
	}
	return operations
}

func TestBothRegisterCheckersNoticeALostUpdate(t *testing.T) {
	swap := func(from, to history.Value) history.Op {
		return history.Op{Kind: "cas", Key: "k", Expected: from, Previous: from, Swapped: true, Value: to}
	}
	read := history.Op{Kind: "get", Key: "k", Value: "2"}

	correct := sequence(swap("", "1"), swap("1", "2"), read)
	correct[0].Outcome, correct[0].Complete = history.Unknown, 0
	require.Equal(t, porcupine.Ok, checkWithPorcupine(correct))
	require.NoError(t, checkWithCribwork(t.TempDir(), "register", correct))

	lost := sequence(swap("", "1"), swap("", "2"), read)
	require.Equal(t, porcupine.Illegal, checkWithPorcupine(lost))
	require.ErrorContains(t, checkWithCribwork(t.TempDir(), "register", lost), "not linearizable")
}

func TestAnUnknownCommitMustBeAtomic(t *testing.T) {
	judge := func(receipts map[string]string, finalList string) error {
		operations := sequence(
			history.Op{Kind: "txn", StartTS: 1, Steps: []history.Op{{Kind: "append", Key: "k", Element: 7}}},
			history.Op{Kind: "txn", StartTS: 2, Steps: []history.Op{listRead("k", finalList)}},
		)
		entries := []history.Entry{{Operation: operations[0], Receipt: "r"}}
		entries[0].Outcome, entries[0].Complete = history.Unknown, 0
		settle(entries, receipts, operations[1].Invoke-1)
		return checkWithCribwork(t.TempDir(), "append", []history.Operation{entries[0].Operation, operations[1]})
	}
	committed := map[string]string{"r": "append"}
	require.NoError(t, judge(committed, "7"))
	require.NoError(t, judge(nil, ""))
	require.ErrorContains(t, judge(committed, ""), "CW-CLI-VIOLATED")
	require.ErrorContains(t, judge(nil, "7"), "CW-CLI-VIOLATED")
}

func TestReceiptsExposeWrongOutcomes(t *testing.T) {
	told := func(outcome history.Outcome) []history.Entry {
		return []history.Entry{{Operation: history.Operation{Outcome: outcome}, Receipt: "r"}}
	}
	visible := map[string]string{"r": "put"}
	require.Empty(t, brokenPromises(told(history.OK), visible))
	require.Empty(t, brokenPromises(told(history.Failed), nil))
	require.Empty(t, brokenPromises(told(history.Unknown), visible))
	require.Empty(t, brokenPromises(told(history.Unknown), nil))
	require.Len(t, brokenPromises(told(history.OK), nil), 1)
	require.Len(t, brokenPromises(told(history.Failed), visible), 1)
	require.Len(t, brokenPromises(nil, visible), 1)
}

func TestAnIdleRunIsIncomplete(t *testing.T) {
	for _, m := range modes {
		require.Error(t, tallyOf(nil).shortfall(m), m.Name)
		require.Error(t, (&injector{mode: m}).missing(), m.Name)
	}
}
