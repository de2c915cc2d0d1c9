package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/client"
	"cribwork/tests/clients/go/internal/history"
)

const (
	lockWait     = time.Second
	maxStaleness = 400 * time.Millisecond
)

// worker does one operation at a time; it is a process of the history.
type worker struct {
	process  int
	workload string
	mode     mode
	journal  *history.Journal
	store    *txnkv.Client
	raw      *rawkv.Client
	counter  uint64
}

// unique returns a number that no other call in the run returns.
func (w *worker) unique() uint64 {
	w.counter++
	return w.counter*maxProcesses + uint64(w.process)
}

// invoke begins an operation. Until it is given an Op, it is a transaction that did nothing.
func (w *worker) invoke() *history.Entry {
	operation := history.Operation{Process: w.process, Invoke: history.Now(), Outcome: history.Unknown, Op: history.Op{Kind: "txn"}}
	return &history.Entry{Operation: operation, Workload: w.workload}
}

func (w *worker) complete(entry *history.Entry, outcome history.Outcome, err error) {
	entry.Complete, entry.Outcome = history.Now(), outcome
	if err != nil {
		entry.Error = err.Error()
	}
	w.journal.Record(entry)
}

// transact runs body in a transaction and commits it with a receipt in the group of the key nearKey. The
// body returns what it did and the value of the receipt.
func (w *worker) transact(nearKey int, body func(*client.Txn) (op history.Op, receipt string, err error)) {
	entry := w.invoke()
	txn, err := client.Begin(w.store, pick(w.mode.Lockings), pick(w.mode.Protocols))
	if err != nil {
		w.complete(entry, history.Failed, err)
		return
	}
	txn.LockWait = lockWait
	if w.mode.Reads == fromReplica {
		txn.GetSnapshot().SetReplicaRead(kv.ReplicaReadMixed)
	}
	receiptKey := fmt.Sprintf("%sr%d", groupPrefix(w.workload, nearKey/keysPerGroup), w.unique())
	op, receipt, err := body(txn)
	if err == nil {
		err = txn.Put(receiptKey, receipt)
	}
	if err == nil && txn.Locking == client.Optimistic && rand.N(4) == 0 {
		err = txn.RequireAbsent(fmt.Sprintf("%sabsent%d", groupPrefix(w.workload, rand.N(groupCount)), w.unique()))
	}
	if err != nil {
		_ = txn.Rollback() // Locks that stay behind expire.
		w.complete(entry, history.Failed, err)
		return
	}
	op.StartTS, op.Pessimistic = txn.StartTS(), txn.IsPessimistic()
	entry.Op, entry.Receipt = op, receiptKey
	w.journal.Record(entry)
	err = txn.Commit(context.Background())
	entry.Op.CommitTS, entry.Protocol = txn.CommitTS, string(txn.Used)
	w.complete(entry, history.OutcomeOfCommit(err), err)
}

// view runs body on a snapshot. A stale read waits between taking its timestamp and reading. Its operation
// begins before it takes the timestamp, so the checkers can hold it to real time like any other.
func (w *worker) view(body func(*txnkv.KVSnapshot) (history.Op, error)) {
	entry := w.invoke()
	timestamp, err := w.store.GetTimestamp(context.Background())
	if err != nil {
		w.complete(entry, history.Failed, err)
		return
	}
	snapshot := w.store.GetSnapshot(timestamp)
	switch w.mode.Reads {
	case fromReplica:
		snapshot.SetReplicaRead(pick([]kv.ReplicaReadType{kv.ReplicaReadFollower, kv.ReplicaReadMixed}))
	case fromStaleReplica:
		snapshot.SetReplicaRead(kv.ReplicaReadMixed)
		snapshot.SetIsStalenessReadOnly(true)
		time.Sleep(rand.N(maxStaleness))
	}
	op, err := body(snapshot)
	if err != nil {
		w.complete(entry, history.Failed, err)
		return
	}
	op.StartTS = timestamp
	entry.Op = op
	w.complete(entry, history.OK, nil)
}
