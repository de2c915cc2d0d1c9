package cribwork

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	pb "cribwork.invalid/cribwork.git/clients/go/proto/coordinatorpb"
)

const (
	idBytes          = 16
	conflictPauseMin = 2 * time.Millisecond
	conflictPauseMax = 50 * time.Millisecond
)

// Txn is one run of a transaction's function. Its reads see one snapshot and its own changes, which it keeps in memory
// until the commit. It copies the keys and values that it keeps, so the caller may reuse them.
//
// It is safe for concurrent use, but the function must wait for its goroutines. Once it has returned, a read fails with
// [ErrClosed]. If it has returned nil, a change panics, because the commit would lack it.
type Txn struct {
	snapshot Snapshot

	mutex    sync.Mutex
	stage    stage
	keys     map[string]keyUse
	spans    []*pb.Span
	commitTS uint64
	// isTooOld is set once garbage collection has refused a read.
	isTooOld bool
}

// stage says whether the function of a transaction has returned, and with what.
type stage int

const (
	running stage = iota
	succeeded
	abandoned
)

// keyUse is what a transaction has done with a key.
type keyUse struct {
	key     []byte
	wasRead bool
	// Only the first may be a put or a deletion.
	changes []*pb.Change
}

// replaces says that the changes do not depend on the stored value.
func (u keyUse) replaces() bool { return len(u.changes) > 0 && replaces(u.changes[0]) }

func replaces(change *pb.Change) bool {
	_, isPut := change.Action.(*pb.Change_Put)
	return isPut || change.GetDelete()
}

// Run calls fn, and commits its changes if nothing that it has read has changed. Otherwise it calls fn again, so fn must
// have no other effects. If fn fails, Run changes nothing and returns that error. Taking items from a channel or
// from a single-use iterator is an effect: collect them before Run.
//
// The context's deadline, or else [Config.Timeout], limits all runs together, with their reads and their commits.
//
// A commit has at most 10,000 changes, 10,000 keys and spans that were read, and 8 MiB. One key has at most 1,023
// changes and, with its value, 1 MiB. Past a limit, Run fails with [ErrInvalid].
//
// A commit whose response is lost is repeated, and takes effect at most once. If no node reports its outcome in time,
// Run fails with [ErrOutcomeUnknown].
func (db *DB) Run(ctx context.Context, fn func(tx *Txn) error) error {
	c := db.clock(ctx)
	pauses := backoff{conflictPauseMin, conflictPauseMax}
	var ticket *pb.Ticket
	for {
		run := c
		tx := &Txn{snapshot: Snapshot{db: db, shared: &run}, keys: map[string]keyUse{}}
		err := tx.call(fn)
		var conflict *pb.Conflict
		if err == nil {
			conflict, err = tx.commit(ctx, ticket)
		}
		switch {
		case conflict != nil:
			ticket = conflict.Ticket
			c.obstacle = &Error{Code: "CW-CLIENT-CONFLICT", Message: fmt.Sprintf("the key %.100q has changed", conflict.Key)}
		case tx.isRefusedAsTooOld(err):
			c.obstacle = &Error{Message: err.Error()}
			errors.As(err, &c.obstacle)
		default:
			return err
		}
		// With a reservation, other writers wait for the next run.
		if !conflict.GetTicket().GetIsReserved() {
			db.pause(ctx, c, pauses.take())
		}
		if why := c.ended(ctx); why != nil {
			return expired(why, c.obstacle)
		}
	}
}

// call runs the function. Afterwards no goroutine changes the keys or the spans of the transaction.
func (tx *Txn) call(fn func(tx *Txn) error) error {
	last := abandoned
	defer func() {
		tx.mutex.Lock()
		defer tx.mutex.Unlock()
		tx.stage = last
	}()
	err := fn(tx)
	if err == nil {
		last = succeeded
	}
	return err
}

// checkOpen needs the mutex.
func (tx *Txn) checkOpen() error {
	if tx.stage != running {
		return closed("the transaction has ended")
	}
	return nil
}

// commit sends the changes. The ticket is that of the last conflict, or nil.
func (tx *Txn) commit(ctx context.Context, ticket *pb.Ticket) (*pb.Conflict, error) {
	request := &pb.CommitRequest{
		Keyspace:  tx.snapshot.db.keyspace,
		ReadKeys:  make([][]byte, 0, len(tx.keys)),
		ReadSpans: tx.spans,
		Ticket:    ticket,
		Changes:   make([]*pb.Change, 0, len(tx.keys)),
	}
	for _, use := range tx.keys {
		if use.wasRead {
			request.ReadKeys = append(request.ReadKeys, use.key)
		}
		request.Changes = append(request.Changes, use.changes...)
	}
	if len(request.Changes) == 0 {
		return nil, nil
	}
	var err error
	if request.ReadTs, err = tx.snapshot.Timestamp(ctx); err != nil {
		return nil, tx.failed(err)
	}
	request.Id = make([]byte, idBytes)
	_, _ = rand.Read(request.Id) // It never fails.
	response := new(pb.CommitResponse)
	commit := exchange{methodCommit, writesOnce, request, response}
	if err := tx.snapshot.db.call(ctx, tx.snapshot.clock(ctx), commit); err != nil {
		return nil, tx.failed(err)
	}
	if response.Outcome == nil {
		return nil, unknown(violation("has no outcome"))
	}
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	tx.commitTS = response.GetCommitted().GetCommitTs()
	return response.GetConflict(), nil
}

func (tx *Txn) failed(err error) error {
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	tx.isTooOld = tx.isTooOld || errors.Is(err, ErrTooOld)
	return err
}

// isRefusedAsTooOld is false for the error of another snapshot that the function has read.
func (tx *Txn) isRefusedAsTooOld(err error) bool {
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	return tx.isTooOld && errors.Is(err, ErrTooOld)
}

// CommitTimestamp is for use after [DB.Run] has returned. It is 0 unless this run has committed changes.
func (tx *Txn) CommitTimestamp() uint64 {
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	return tx.commitTS
}

// Put sets the value of a key.
func (tx *Txn) Put(key, value []byte) { tx.change(key, &pb.Change{Action: putOf(bytes.Clone(value))}) }

// PutInt stores an integer as decimal text.
func (tx *Txn) PutInt(key []byte, number int64) {
	tx.change(key, &pb.Change{Action: putOf(decimal(number))})
}

// Delete removes a key.
func (tx *Txn) Delete(key []byte) {
	tx.change(key, &pb.Change{Action: &pb.Change_Delete{Delete: true}})
}

// Add adds to the integer that a key has at the commit; an absent key counts as 0. It causes no conflict unless the
// transaction also reads the key.
func (tx *Txn) Add(key []byte, amount int64) {
	tx.change(key, &pb.Change{Action: &pb.Change_Add{Add: amount}})
}

// Min is like [Txn.Add], but keeps the smaller integer. An absent key gets number.
func (tx *Txn) Min(key []byte, number int64) {
	tx.change(key, &pb.Change{Action: &pb.Change_Min{Min: number}})
}

// Max is like [Txn.Add], but keeps the larger integer. An absent key gets number.
func (tx *Txn) Max(key []byte, number int64) {
	tx.change(key, &pb.Change{Action: &pb.Change_Max{Max: number}})
}

func putOf(value []byte) *pb.Change_Put { return &pb.Change_Put{Put: value} }

func (tx *Txn) change(key []byte, change *pb.Change) {
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	switch tx.stage {
	case succeeded:
		panic("cribwork: a change after the transaction has ended")
	case abandoned:
		return
	}
	use := tx.use(key)
	if replaces(change) {
		use.changes = nil
	}
	change.Key = use.key
	use.changes = append(use.changes, change)
	tx.keys[string(key)] = use
}

func (tx *Txn) use(key []byte) keyUse {
	if use, ok := tx.keys[string(key)]; ok {
		return use
	}
	return keyUse{key: bytes.Clone(key)}
}

// Get returns the value of a key, or nil if it is absent. An empty value is not nil.
func (tx *Txn) Get(ctx context.Context, key []byte) ([]byte, error) {
	return only(tx.GetMany(ctx, key))
}

// GetInt returns the integer of a key, or 0 if it is absent.
func (tx *Txn) GetInt(ctx context.Context, key []byte) (int64, error) {
	return integer(tx.Get(ctx, key))
}

// GetMany is like [Txn.Get] for several keys, in one round trip if the values are small.
func (tx *Txn) GetMany(ctx context.Context, keys ...[]byte) ([][]byte, error) {
	uses, err := tx.uses(keys)
	if err != nil {
		return nil, err
	}
	wanted := make([][]byte, 0, len(uses))
	for _, use := range uses {
		if !use.replaces() {
			wanted = append(wanted, use.key)
		}
	}
	stored, err := tx.snapshot.GetMany(ctx, wanted...)
	if err != nil {
		return nil, tx.failed(err)
	}
	if err := tx.recordReads(wanted); err != nil {
		return nil, err
	}
	values := make([][]byte, len(uses))
	for i, use := range uses {
		if !use.replaces() {
			values[i] = stored[0]
			stored = stored[1:]
		}
		if values[i], err = evaluate(values[i], use.changes); err != nil {
			return nil, err
		}
	}
	return values, nil
}

// uses returns what the transaction has done with each key until now.
func (tx *Txn) uses(keys [][]byte) ([]keyUse, error) {
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	uses := make([]keyUse, len(keys))
	for i, key := range keys {
		uses[i] = tx.use(key)
	}
	return uses, tx.checkOpen()
}

// recordReads makes the commit depend on keys, which must share no memory with the caller.
func (tx *Txn) recordReads(keys [][]byte) error {
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	if err := tx.checkOpen(); err != nil {
		return err
	}
	for _, key := range keys {
		tx.keys[string(key)] = keyUse{key: key, wasRead: true, changes: tx.keys[string(key)].changes}
	}
	return nil
}
