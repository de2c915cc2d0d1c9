// Package workload runs bank, register and list-append workloads through client-go while nodes and clients
// fail, and judges the histories. The clients are child processes of the test.
package workload

import "cribwork/tests/clients/go/internal/client"

// readPath says which replica serves a read.
type readPath int

const (
	fromLeader readPath = iota
	fromReplica
	fromStaleReplica
)

// mode says how the clients of one run use client-go. Each transaction picks from the lists at random.
type mode struct {
	Name      string
	Workloads []string
	Lockings  []client.Locking
	Protocols []client.Protocol
	Reads     readPath
}

var (
	transactional = []string{"bank", "register", "append"}
	twoPhase      = []client.Protocol{client.TwoPhase}
)

var modes = []mode{
	{"optimistic", transactional, []client.Locking{client.Optimistic}, twoPhase, fromLeader},
	{"pessimistic", transactional, []client.Locking{client.Pessimistic}, twoPhase, fromLeader},
	{"fair-locking", transactional, []client.Locking{client.Fair}, twoPhase, fromLeader},
	{"async-commit", transactional, client.Lockings, []client.Protocol{client.Async}, fromLeader},
	{"one-phase", transactional, client.Lockings, []client.Protocol{client.OnePhase}, fromLeader},
	{"replica-read", transactional, client.Lockings, client.Protocols, fromReplica},
	{"stale-read", transactional, client.Lockings, client.Protocols, fromStaleReplica},
	{Name: "raw", Workloads: []string{"raw"}},
}

func (m mode) isRaw() bool { return len(m.Protocols) == 0 }

// workload is what the workers of a client do over and over.
type workload struct {
	write, read func(*worker)
	// checkers must all judge its history.
	checkers string
}

var workloads = map[string]workload{
	"bank":     {transfer, readBalances, "bank,acknowledged"},
	"register": {writeRegister, readRegister, "linearizable,acknowledged"},
	"append":   {appendToLists, readLists, "append,acknowledged"},
	"raw":      {writeRawRegister, readRawRegister, "linearizable,acknowledged"},
}
