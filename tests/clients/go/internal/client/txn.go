package client

import (
	"context"
	"encoding/json"
	"time"

	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
)

// Locking says when a transaction finds its conflicts.
type Locking string

const (
	// Optimistic transactions find them at commit.
	Optimistic Locking = "optimistic"
	// Pessimistic transactions lock keys as they read them, and lock again after a conflict.
	Pessimistic Locking = "pessimistic"
	// Fair transactions are pessimistic and keep a lock that met a conflict ("aggressive locking").
	Fair Locking = "fair"
)

// Protocol is a commit protocol, named as client-go reports it.
type Protocol string

const (
	TwoPhase Protocol = "2pc"
	Async    Protocol = "async_commit"
	// OnePhase falls back to Async for keys of several ranges.
	OnePhase Protocol = "1pc"
)

// Every way to lock and to commit.
var (
	Lockings  = []Locking{Optimistic, Pessimistic, Fair}
	Protocols = []Protocol{TwoPhase, Async, OnePhase}
)

// Txn is a transaction of client-go.
type Txn struct {
	*txnkv.KVTxn
	Locking Locking
	// LockWait bounds the wait for one pessimistic lock.
	LockWait time.Duration
	// CommitTS and Used are set by a successful commit that wrote or locked a key.
	CommitTS uint64
	Used     Protocol

	store *txnkv.Client
}

// Begin starts a transaction that commits by the given protocol where client-go can.
func Begin(store *txnkv.Client, locking Locking, protocol Protocol) (*Txn, error) {
	inner, err := store.Begin()
	if err != nil {
		return nil, err
	}
	txn := &Txn{KVTxn: inner, Locking: locking, LockWait: time.Minute, store: store}
	txn.SetPessimistic(locking != Optimistic)
	txn.SetEnableAsyncCommit(protocol != TwoPhase)
	txn.SetEnable1PC(protocol == OnePhase)
	txn.SetCommitCallback(func(report string, err error) {
		var info transaction.TxnInfo
		if err == nil && json.Unmarshal([]byte(report), &info) == nil {
			txn.CommitTS, txn.Used = info.CommitTS, Protocol(info.TxnCommitMode)
		}
	})
	return txn, nil
}

// Put buffers a write.
func (t *Txn) Put(key, value string) error { return t.Set([]byte(key), []byte(value)) }

// Insert buffers a write that fails the commit if the key exists.
func (t *Txn) Insert(key, value string) error {
	return t.GetMemBuffer().SetWithFlags([]byte(key), []byte(value), kv.SetPresumeKeyNotExists)
}

// RequireAbsent makes an optimistic commit fail if the key exists, without writing it. client-go sends a
// key that was inserted and deleted again as CheckNotExists.
func (t *Txn) RequireAbsent(key string) error {
	if err := t.Insert(key, "never stored"); err != nil {
		return err
	}
	return t.Delete([]byte(key))
}

// GetForUpdate reads a key that the transaction has neither locked nor written; "" means absent. An
// optimistic transaction reads its snapshot. A pessimistic one locks the key and reads the newest value.
func (t *Txn) GetForUpdate(key string) (string, error) {
	switch t.Locking {
	case Optimistic:
		return Get(t.GetSnapshot(), key)
	case Fair:
		return t.lockFairly(key)
	}
	for {
		lock, err := t.Lock(key)
		if !tikverr.IsErrWriteConflict(err) {
			return string(lock.Value), err
		}
	}
}

// lockFairly follows TiDB: after a conflict it keeps the lock and reads again at a newer timestamp.
func (t *Txn) lockFairly(key string) (string, error) {
	ctx := context.Background()
	t.StartAggressiveLocking()
	for {
		lock, err := t.Lock(key)
		switch {
		case err == nil && lock.LockedWithConflictTS == 0:
			t.DoneAggressiveLocking(ctx)
			return string(lock.Value), nil
		case err == nil || tikverr.IsErrWriteConflict(err):
			t.RetryAggressiveLocking(ctx)
		default:
			t.CancelAggressiveLocking(ctx)
			return "", err
		}
	}
}

// Lock makes one attempt to lock a key at a new timestamp.
func (t *Txn) Lock(key string) (kv.ReturnedValue, error) {
	ctx := context.Background()
	forUpdateTS, err := t.store.GetTimestamp(ctx)
	if err != nil {
		return kv.ReturnedValue{}, err
	}
	lock := kv.NewLockCtx(forUpdateTS, t.LockWait.Milliseconds(), time.Now())
	lock.InitReturnValues(1)
	err = t.LockKeys(ctx, lock, []byte(key))
	return lock.Values[key], err
}
