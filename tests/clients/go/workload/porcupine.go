package workload

import (
	"maps"
	"slices"

	"github.com/anishathalye/porcupine"

	"cribwork/tests/clients/go/internal/cluster"
	"cribwork/tests/clients/go/internal/history"
)

// A write with an unknown outcome may take effect at any time after its call, or never. As an operation that never
// returns, each such write would double Porcupine's search, and client-go's retries produce many for one key.
// So the model only records the write as pending, and applies it when a response requires its value. That accepts the
// same histories, because the write matters only to the next operation on its key, and only deletes share a value.

// pendingEffect is a write with an unknown outcome.
type pendingEffect struct {
	key             string
	invoke          int64
	conditional     bool
	expected, value history.Value
	// attempts is how often it may still take effect.
	attempts int
}

// registerState is the state of one key. Porcupine keeps earlier states, so `pending` is copied before a change.
type registerState struct {
	value   history.Value
	pending []pendingEffect
}

// observe applies the pending writes that give the register this value, and reports whether there are such writes.
func (s registerState) observe(value history.Value) (bool, registerState) {
	if s.value == value {
		return true, s
	}
	index := slices.IndexFunc(s.pending, func(write pendingEffect) bool { return write.value == value && write.attempts > 0 })
	if index < 0 {
		return false, s
	}
	s.pending = slices.Clone(s.pending)
	s.pending[index].attempts--
	possible := true
	if write := s.pending[index]; write.conditional {
		possible, s = s.observe(write.expected)
	}
	s.value = value
	return possible, s
}

// apply runs an acknowledged operation, and reports whether its response is possible.
func (s registerState) apply(op history.Op) (bool, registerState) {
	switch op.Kind {
	case "get":
		return s.observe(op.Value)
	case "cas":
		possible, next := s.observe(op.Previous)
		if op.Swapped {
			next.value = op.Value
		}
		return possible && op.Swapped == (op.Previous == op.Expected), next
	default:
		s.value = op.Value
		return true, s
	}
}

// The input of a step is a pendingEffect, or a history.Op with its response. The output is the key.
var registerModel = porcupine.Model{
	Partition: func(operations []porcupine.Operation) [][]porcupine.Operation {
		byKey := make(map[any][]porcupine.Operation)
		for _, operation := range operations {
			byKey[operation.Output] = append(byKey[operation.Output], operation)
		}
		return slices.Collect(maps.Values(byKey))
	},
	Init: func() any { return registerState{} },
	Step: func(state, input, _ any) (bool, any) {
		register := state.(registerState)
		if write, isPending := input.(pendingEffect); isPending {
			register.pending = append(slices.Clip(register.pending), write)
			return true, register
		}
		return register.apply(input.(history.Op))
	},
	Equal: func(first, second any) bool {
		a, b := first.(registerState), second.(registerState)
		return a.value == b.value && slices.Equal(a.pending, b.pending)
	},
}

// checkWithPorcupine gives a second opinion on a history of registers.
func checkWithPorcupine(operations []history.Operation) porcupine.CheckResult {
	var calls []porcupine.Operation
	attempts := make(map[pendingEffect]int)
	for _, operation := range operations {
		switch op := operation.Op; {
		case operation.Outcome == history.OK:
			calls = append(calls, porcupine.Operation{Input: op, Output: op.Key, Call: operation.Invoke, Return: operation.Complete})
		case operation.Outcome == history.Unknown && op.Kind != "get":
			attempts[pendingEffect{key: op.Key, invoke: operation.Invoke, conditional: op.Kind == "cas", expected: op.Expected, value: op.Value}]++
		}
	}
	for write, count := range attempts {
		write.attempts = count
		calls = append(calls, porcupine.Operation{Input: write, Output: write.key, Call: write.invoke, Return: write.invoke})
	}
	return porcupine.CheckOperationsTimeout(registerModel, calls, cluster.Patience)
}
