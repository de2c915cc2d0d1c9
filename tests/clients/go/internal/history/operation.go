// Package history records operations in the format of crates/checker/src/history.rs.
//
// That format escapes bytes outside printable ASCII and the percent sign. The workloads use neither, so
// this package writes keys and values as they are; the checker refuses a history that holds others.
package history

import (
	"bufio"
	"encoding/json"
	"errors"
	"os"

	tikverr "github.com/tikv/client-go/v2/error"
	"golang.org/x/sys/unix"
)

// Outcome says what became of an operation.
type Outcome string

const (
	OK      Outcome = "ok"
	Failed  Outcome = "failed"
	Unknown Outcome = "unknown"
)

// OutcomeOfCommit classifies the result of a commit as an application does.
func OutcomeOfCommit(err error) Outcome {
	switch {
	case err == nil:
		return OK
	case errors.Is(err, tikverr.ErrResultUndetermined):
		return Unknown
	default:
		return Failed
	}
}

// Now returns the nanoseconds of the monotonic clock, which all processes of a machine share.
func Now() int64 {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now); err != nil {
		panic(err)
	}
	return now.Nano()
}

// Operation is one line of a history.
type Operation struct {
	Process int   `json:"process"`
	Invoke  int64 `json:"invoke"`
	// Complete is zero if the process died before the answer.
	Complete int64   `json:"complete,omitempty"`
	Outcome  Outcome `json:"outcome"`
	Final    bool    `json:"final,omitempty"`
	Op       Op      `json:"op"`
}

// Op says what was done, or is a step of a transaction. Kind decides which of the other fields count.
type Op struct {
	Kind        string           `json:"kind"`
	Key         string           `json:"key"`
	Value       Value            `json:"value"`
	Expected    Value            `json:"expected"`
	Previous    Value            `json:"previous"`
	Swapped     bool             `json:"swapped"`
	StartTS     uint64           `json:"start_ts"`
	CommitTS    uint64           `json:"commit_ts"`
	Pessimistic bool             `json:"pessimistic"`
	Steps       []Op             `json:"steps"`
	Element     uint64           `json:"element"`
	Elements    []uint64         `json:"elements"`
	Balances    map[string]int64 `json:"balances"`
}

// Value is the value of a register. The empty string stands for an absent key, null in JSON.
type Value string

// MarshalJSON writes an absent key as null.
func (v Value) MarshalJSON() ([]byte, error) {
	if v == "" {
		return []byte("null"), nil
	}
	return json.Marshal(string(v))
}

// MarshalJSON writes exactly the fields of the kind, because the checker refuses any other.
func (o Op) MarshalJSON() ([]byte, error) {
	fields := map[string]any{"kind": o.Kind}
	switch o.Kind {
	case "get", "put":
		fields["key"], fields["value"] = o.Key, o.Value
	case "delete":
		fields["key"] = o.Key
	case "cas":
		fields["key"], fields["value"], fields["expected"] = o.Key, o.Value, o.Expected
		fields["swapped"], fields["previous"] = o.Swapped, o.Previous
	case "append":
		fields["key"], fields["element"] = o.Key, o.Element
	case "list":
		fields["key"], fields["elements"] = o.Key, append([]uint64{}, o.Elements...)
	case "bank":
		fields["start_ts"], fields["balances"] = o.StartTS, o.Balances
	case "txn":
		fields["start_ts"], fields["steps"] = o.StartTS, append([]Op{}, o.Steps...)
		fields["isolation"], fields["pessimistic"] = "snapshot", o.Pessimistic
		if o.CommitTS != 0 {
			fields["commit_ts"] = o.CommitTS
		}
	default:
		return nil, errors.New("unknown kind of operation: " + o.Kind)
	}
	return json.Marshal(fields)
}

// Write writes a history that `cribwork workload check` reads.
func Write(path string, operations []Operation) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	buffer := bufio.NewWriter(file)
	encoder := json.NewEncoder(buffer)
	for _, operation := range operations {
		if err = encoder.Encode(operation); err != nil {
			break
		}
	}
	return errors.Join(err, buffer.Flush(), file.Close())
}
