package workload

import (
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"

	"cribwork/tests/clients/go/internal/history"
)

// linearizableByDefinition treats a write with an unknown outcome as an operation that never returns.
func linearizableByDefinition(operations []history.Operation) bool {
	model := porcupine.Model{
		Init: func() any { return history.Value("") },
		Step: func(state, input, outcome any) (bool, any) {
			held, op := state.(history.Value), input.(history.Op)
			switch {
			case op.Kind == "get":
				return op.Value == held, held
			case op.Kind != "cas":
				return true, op.Value
			case op.Expected == held:
				return outcome == history.Unknown || op.Swapped && op.Previous == held, op.Value
			default:
				return outcome == history.Unknown || !op.Swapped && op.Previous == held, held
			}
		},
	}
	var calls []porcupine.Operation
	for _, operation := range operations {
		call := porcupine.Operation{Input: operation.Op, Output: operation.Outcome, Call: operation.Invoke, Return: operation.Complete}
		if operation.Outcome == history.Unknown {
			call.Return = math.MaxInt64
		}
		calls = append(calls, call)
	}
	return porcupine.CheckOperations(model, calls)
}

// randomHistory returns a few overlapping operations on one key, with arbitrary responses and some retries.
func randomHistory(random *rand.Rand) (operations []history.Operation) {
	values := []history.Value{""}
	anyValue := func() history.Value { return values[random.IntN(len(values))] }
	for i := range 7 {
		op := history.Op{Kind: []string{"get", "get", "put", "cas", "delete"}[random.IntN(5)], Key: "k"}
		switch op.Kind {
		case "get":
			op.Value = anyValue()
		case "put", "cas":
			op.Expected, op.Previous, op.Value = anyValue(), anyValue(), history.Value(strconv.Itoa(i))
			op.Swapped = op.Expected == op.Previous || random.IntN(20) == 0
			values = append(values, op.Value)
		}
		invoke := int64(3*i + random.IntN(6))
		if op.Kind != "get" && random.IntN(2) == 0 {
			lost := []history.Operation{{Invoke: invoke, Outcome: history.Unknown, Op: op}}
			operations = append(operations, slices.Repeat(lost, 1+random.IntN(2))...)
			if random.IntN(3) > 0 {
				continue
			}
		}
		operations = append(operations, history.Operation{Invoke: invoke, Complete: invoke + 1 + random.Int64N(4), Outcome: history.OK, Op: op})
	}
	return operations
}

func TestPendingWritesAcceptExactlyTheLinearizableHistories(t *testing.T) {
	random, verdicts := rand.New(rand.NewPCG(1, 2)), make(map[bool]int)
	for range 10000 {
		operations := randomHistory(random)
		linearizable := linearizableByDefinition(operations)
		require.Equal(t, linearizable, checkWithPorcupine(operations) == porcupine.Ok, "%+v", operations)
		verdicts[linearizable]++
	}
	require.Greater(t, min(verdicts[true], verdicts[false]), 2000, "%v", verdicts)
}

func TestEachOfManyRetriesTakesEffectAtMostOnce(t *testing.T) {
	const retries = 40
	check := func(deletionsSeen int) porcupine.CheckResult {
		var ops []history.Op
		for i := range deletionsSeen {
			ops = append(ops, history.Op{Kind: "put", Key: "k", Value: history.Value(strconv.Itoa(i))}, history.Op{Kind: "get", Key: "k"})
		}
		lost := []history.Operation{{Invoke: 1, Outcome: history.Unknown, Op: history.Op{Kind: "delete", Key: "k"}}}
		return checkWithPorcupine(append(slices.Repeat(lost, retries), sequence(ops...)...))
	}
	require.Equal(t, porcupine.Ok, check(retries))
	require.Equal(t, porcupine.Illegal, check(retries+1))
}
