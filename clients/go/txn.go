package cribwork

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"

	pb "cribwork.invalid/cribwork.git/clients/go/proto/coordinatorpb"
)

const (
	idBytes          = 16
	conflictPauseMin = 2 * time.Millisecond
	conflictPauseMax = 50 * time.Millisecond
)

// Txn is one run of a transaction's function. Its reads see one snapshot and its own changes, which it keeps in memory
// until the commit. It is for one goroutine at a time, and must not be changed after the function has returned.
//
// It copies the keys and values that it keeps, so the caller may reuse them.
type Txn struct {
	snapshot Snapshot
	keys     map[string]keyUse
	spans    []*pb.Span
	commitTS uint64
	// isTooOld is set once garbage collection has refused a read.
	isTooOld, hasEnded bool
}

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
// have no other effects. If fn fails, Run changes nothing and returns that error.
//
// A commit has at most 10,000 changes, 10,000 keys and spans that were read, and 8 MiB. One key has at most 1,023
// changes and, with its value, 1 MiB. Past a limit, Run fails with [ErrInvalid].
//
// A commit whose response is lost is repeated, and takes effect at most once. If no node reports its outcome in time,
// Run fails with [ErrOutcomeUnknown].
func (db *DB) Run(ctx context.Context, fn func(tx *Txn) error) error {
	deadline, pauses := db.deadline(ctx), backoff{conflictPauseMin, conflictPauseMax}
	for {
		tx := &Txn{snapshot: Snapshot{db: db}, keys: map[string]keyUse{}}
		err := fn(tx)
		tx.hasEnded = true
		var conflict *pb.Conflict
		if err == nil {
			conflict, err = tx.commit(ctx)
		}
		if conflict == nil && !(tx.isTooOld && errors.Is(err, ErrTooOld)) {
			return err
		}
		pauses.wait(ctx, deadline)
		if why := ended(ctx, deadline); why != nil {
			last := &Error{Code: "CW-CLIENT-CONFLICT", Message: fmt.Sprintf("the key %.100q has changed", conflict.GetKey())}
			errors.As(err, &last)
			return expired(why, last)
		}
	}
}

func (tx *Txn) commit(ctx context.Context) (*pb.Conflict, error) {
	request := &pb.CommitRequest{
		Keyspace:  tx.snapshot.db.keyspace,
		ReadKeys:  make([][]byte, 0, len(tx.keys)),
		ReadSpans: tx.spans,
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
		return nil, err
	}
	request.Id = make([]byte, idBytes)
	_, _ = rand.Read(request.Id) // It never fails.
	response := new(pb.CommitResponse)
	if err := tx.snapshot.db.call(ctx, methodCommit, writesOnce, request, response); err != nil {
		return nil, tx.failed(err)
	}
	if response.Outcome == nil {
		return nil, unknown(violation("has no outcome"))
	}
	tx.commitTS = response.GetCommitted().GetCommitTs()
	return response.GetConflict(), nil
}

func (tx *Txn) failed(err error) error {
	tx.isTooOld = tx.isTooOld || errors.Is(err, ErrTooOld)
	return err
}

// CommitTimestamp is for use after [DB.Run] has returned. It is 0 unless this run has committed changes.
func (tx *Txn) CommitTimestamp() uint64 { return tx.commitTS }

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
	if tx.hasEnded {
		panic("cribwork: a change after the transaction has ended")
	}
	use := tx.use(key)
	if replaces(change) {
		use.changes = nil
	}
	change.Key, use.changes = use.key, append(use.changes, change)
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

// GetMany is like [Txn.Get] for up to 10,000 keys, in one round trip if the values are small.
func (tx *Txn) GetMany(ctx context.Context, keys ...[]byte) ([][]byte, error) {
	if tx.hasEnded {
		return nil, closed("the transaction has ended")
	}
	wanted := slices.DeleteFunc(slices.Clone(keys), func(key []byte) bool { return tx.keys[string(key)].replaces() })
	stored, err := tx.snapshot.GetMany(ctx, wanted...)
	if err != nil {
		return nil, tx.failed(err)
	}
	values := make([][]byte, len(keys))
	for i, key := range keys {
		use := tx.use(key)
		if !use.replaces() {
			values[i], stored, use.wasRead = stored[0], stored[1:], true
			tx.keys[string(key)] = use
		}
		if values[i], err = evaluate(values[i], use.changes); err != nil {
			return nil, err
		}
	}
	return values, nil
}

// Scan returns the rows of a span in key order, with the changes that the transaction made before the loop began. An
// error is the last item.
//
// The commit depends on the part of the span that the loop has seen, including the gaps between its rows.
func (tx *Txn) Scan(ctx context.Context, span Span, options ...ScanOption) iter.Seq2[Row, error] {
	o := scanOptionsOf(options)
	return func(yield func(Row, error) bool) {
		if tx.hasEnded {
			yield(Row{}, closed("the transaction has ended"))
			return
		}
		if o.limit <= 0 || !span.endsAfter(span.Start) {
			return
		}
		s := &txnScan{tx: tx, span: span, scanOptions: o, yield: yield}
		s.run(ctx)
	}
}

// txnScan merges the stored rows of a span with the transaction's changes.
type txnScan struct {
	scanOptions
	tx    *Txn
	span  Span
	yield func(Row, error) bool
	// seen is among the spans of the transaction, and grows with each row.
	seen *pb.Span
}

func (s *txnScan) order(a, b []byte) int {
	if s.reverse {
		return bytes.Compare(b, a)
	}
	return bytes.Compare(a, b)
}

func (s *txnScan) run(ctx context.Context) {
	var own []keyUse
	for _, use := range s.tx.keys {
		if len(use.changes) > 0 && bytes.Compare(use.key, s.span.Start) >= 0 && s.span.endsAfter(use.key) {
			own = append(own, use)
		}
	}
	slices.SortFunc(own, func(a, b keyUse) int { return s.order(a.key, b.key) })
	// Each change may hide a stored row, so the stored rows end early only after the limit has been reached.
	stored := s.scanOptions
	stored.limit += min(len(own), math.MaxInt-stored.limit)
	for row, err := range s.tx.snapshot.scan(ctx, s.span, stored) {
		if err != nil {
			s.yield(Row{}, s.tx.failed(err))
			return
		}
		for ; len(own) > 0 && s.order(own[0].key, row.Key) < 0; own = own[1:] {
			if !s.emit(Row{Key: bytes.Clone(own[0].key)}, own[0].changes) {
				return
			}
		}
		var changes []*pb.Change
		if len(own) > 0 && bytes.Equal(own[0].key, row.Key) {
			changes, own = own[0].changes, own[1:]
		}
		if !s.emit(row, changes) {
			return
		}
	}
	for _, use := range own {
		if !s.emit(Row{Key: bytes.Clone(use.key)}, use.changes) {
			return
		}
	}
	seen := s.record()
	seen.Start, seen.End = bytes.Clone(s.span.Start), bytes.Clone(s.span.End)
}

// emit yields a row unless it is deleted, and returns whether the scan goes on.
func (s *txnScan) emit(row Row, changes []*pb.Change) bool {
	if len(changes) > 0 && changes[len(changes)-1].GetDelete() {
		return true
	}
	if seen := s.record(); s.reverse {
		seen.Start = append(seen.Start[:0], row.Key...)
	} else {
		seen.End = append(append(seen.End[:0], row.Key...), 0)
	}
	var err error
	if s.keysOnly {
		row.Value = []byte{}
	} else if row.Value, err = evaluate(row.Value, changes); err != nil {
		s.yield(Row{}, err)
		return false
	}
	s.limit--
	return s.yield(row, nil) && s.limit > 0
}

func (s *txnScan) record() *pb.Span {
	if s.seen == nil {
		s.seen = &pb.Span{Start: bytes.Clone(s.span.Start), End: bytes.Clone(s.span.End)}
		s.tx.spans = append(s.tx.spans, s.seen)
	}
	return s.seen
}
