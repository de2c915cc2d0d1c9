package workload

import (
	"maps"
	"math"
	"slices"

	"github.com/anishathalye/porcupine"

	"cribwork/tests/clients/go/internal/cluster"
	"cribwork/tests/clients/go/internal/history"
)

// registerModel takes a history.Operation as the input of a step; it holds the answer, too.
var registerModel = porcupine.Model{
	Partition: func(operations []porcupine.Operation) [][]porcupine.Operation {
		byKey := make(map[string][]porcupine.Operation)
		for _, operation := range operations {
			key := operation.Input.(history.Operation).Op.Key
			byKey[key] = append(byKey[key], operation)
		}
		return slices.Collect(maps.Values(byKey))
	},
	Init: func() any { return history.Value("") },
	Step: func(state, input, _ any) (bool, any) {
		held, operation := state.(history.Value), input.(history.Operation)
		switch op := operation.Op; op.Kind {
		case "get":
			return op.Value == held, held
		case "cas":
			swaps := op.Expected == held
			fits := operation.Outcome == history.Unknown || op.Swapped == swaps && op.Previous == held
			if swaps {
				return fits, op.Value
			}
			return fits, held
		default:
			return true, op.Value
		}
	},
}

// checkWithPorcupine gives a second opinion on a history of registers.
func checkWithPorcupine(operations []history.Operation) porcupine.CheckResult {
	seen := map[history.Value]bool{"": true}
	for _, operation := range operations {
		if op := operation.Op; op.Kind == "get" {
			seen[op.Value] = true
		} else {
			seen[op.Expected], seen[op.Previous] = true, true
		}
	}
	var calls []porcupine.Operation
	for _, operation := range operations {
		call := porcupine.Operation{Input: operation, Call: operation.Invoke, Return: operation.Complete}
		switch {
		case operation.Outcome == history.OK:
			calls = append(calls, call)
		// A write of unknown outcome may take effect at any later time. If no operation saw its value, it
		// may as well never have happened, and leaving it out keeps the search small.
		case operation.Outcome == history.Unknown && seen[operation.Op.Value]:
			call.Return = math.MaxInt64
			calls = append(calls, call)
		}
	}
	return porcupine.CheckOperationsTimeout(registerModel, calls, cluster.Patience)
}
