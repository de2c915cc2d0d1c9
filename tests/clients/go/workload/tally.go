package workload

import (
	"fmt"
	"regexp"
	"slices"
	"time"

	"cribwork/tests/clients/go/internal/history"
)

// A history with less than this proves too little.
const (
	minWrites      = 100
	minReads       = 20
	minPerProtocol = 10
)

// tally counts the operations of one workload.
type tally struct {
	Writes, Reads, Failed, Unknown int
	Protocols                      map[string]int
	// LongestGap is the longest time between two acknowledged writes.
	LongestGap time.Duration
	// Errors counts error messages by their beginning, without numbers.
	Errors map[string]int
}

var errorDetail = regexp.MustCompile(`^\[.*?\) |rpc error: code = |[0-9]+| ?\{.*`)

func isAcknowledgedWrite(entry history.Entry) bool {
	return entry.Outcome == history.OK && (entry.Receipt != "" || entry.Workload == "raw" && entry.Op.Kind != "get")
}

func tallyOf(entries []history.Entry) tally {
	t := tally{Protocols: make(map[string]int), Errors: make(map[string]int)}
	var acknowledged []int64
	for _, entry := range entries {
		switch {
		case entry.Outcome == history.Failed:
			t.Failed++
		case entry.Outcome == history.Unknown:
			t.Unknown++
		case isAcknowledgedWrite(entry):
			t.Writes++
			acknowledged = append(acknowledged, entry.Complete)
		default:
			t.Reads++
		}
		if entry.Protocol != "" {
			t.Protocols[entry.Protocol]++
		}
		if message := errorDetail.ReplaceAllString(entry.Error, ""); message != "" {
			t.Errors[message[:min(len(message), 60)]]++
		}
	}
	slices.Sort(acknowledged)
	for i := 1; i < len(acknowledged); i++ {
		t.LongestGap = max(t.LongestGap, time.Duration(acknowledged[i]-acknowledged[i-1]).Round(time.Millisecond))
	}
	return t
}

// shortfall says what the history lacks to be a test of the mode.
func (t tally) shortfall(m mode) error {
	if t.Writes < minWrites || t.Reads < minReads {
		return fmt.Errorf("only %d acknowledged writes and %d reads", t.Writes, t.Reads)
	}
	for _, protocol := range m.Protocols {
		if count := t.Protocols[string(protocol)]; count < minPerProtocol {
			return fmt.Errorf("only %d commits by %s", count, protocol)
		}
	}
	return nil
}
