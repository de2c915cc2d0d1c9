package main

import (
	"fmt"
	"sync"
)

const (
	// The workers stop once the journal has so many operations.
	operationsMax = 2_000_000
	anomaliesMax  = 20
)

type outcome int

const (
	committed outcome = iota
	// notApplied is for a transaction that was declined, or has certainly failed.
	notApplied
	unknown
)

// operation is a transaction that adds 1 to the key of its name, so that key shows how often it was applied.
type operation struct {
	name string
	// The amount is 0 unless it is a transfer.
	payer, payee int
	amount       int64
	outcome      outcome
	commitTS     uint64
}

type summary struct {
	Operations  int      `json:"ops"`
	Transfers   int      `json:"transfers"`
	ShiftMoves  int      `json:"shift_moves"`
	NotApplied  int      `json:"not_applied"`
	Unknown     int      `json:"unknown"`
	Audits      int      `json:"audits"`
	FeedChanges int      `json:"feed_changes"`
	Anomalies   []string `json:"anomalies"`
	Error       string   `json:"error,omitempty"`
}

// journal has what the workers were told.
type journal struct {
	mutex      sync.Mutex
	operations []operation
	counts     summary
	newestTS   uint64
}

// record returns whether there is room for more.
func (j *journal) record(o operation) bool {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	j.operations, j.newestTS = append(j.operations, o), max(j.newestTS, o.commitTS)
	switch {
	case o.outcome == notApplied:
		j.counts.NotApplied++
	case o.outcome == unknown:
		j.counts.Unknown++
	case o.amount > 0:
		j.counts.Transfers++
	default:
		j.counts.ShiftMoves++
	}
	return len(j.operations) < operationsMax
}

func (j *journal) update(change func(*summary)) {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	change(&j.counts)
}

func (j *journal) anomaly(format string, arguments ...any) {
	j.update(func(s *summary) {
		if len(s.Anomalies) < anomaliesMax {
			s.Anomalies = append(s.Anomalies, fmt.Sprintf(format, arguments...))
		}
	})
}

func (j *journal) newestCommit() uint64 {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	return j.newestTS
}

func (j *journal) committed() int { return j.summary(nil).Operations }

func (j *journal) summary(err error) summary {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	s := j.counts
	s.Operations, s.Anomalies = s.Transfers+s.ShiftMoves, append([]string{}, s.Anomalies...)
	if err != nil {
		s.Error = err.Error()
	}
	return s
}
