package cribwork

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"math"
	"sync"
	"time"

	pb "cribwork.invalid/cribwork.git/clients/go/proto/coordinatorpb"
)

const (
	idBytes          = 16
	conflictPauseMin = 2 * time.Millisecond
	conflictPauseMax = 50 * time.Millisecond
	// A function that was woken and then loses a conflict is likely one of many workers that want the same job. It first
	// stands back, so many times and without a ticket. With tickets, all of them would take turns, and run for every job.
	standBacksMax = 8
	standBackMin  = 50 * time.Millisecond
	standBackMax  = time.Second
)

// Txn is one run of a transaction's function. Its reads see one snapshot and its own changes, which it keeps in memory
// until the commit. It copies the keys and values that it keeps, so the caller may reuse them.
//
// It is safe for concurrent use, but the function must wait for its goroutines. Once it has returned, a read fails with
// [ErrClosed]. If it has returned nil, a change panics, because the commit would lack it.
type Txn struct {
	snapshot Snapshot

	mutex sync.Mutex
	stage stage
	keys  map[string]keyUse
	spans []*pb.Span
	// conditions and appends are in the order of their calls.
	conditions, appends []*pb.Change
	// mistake is why the first invalid change or condition fails the transaction.
	mistake   *Error
	isWaiting bool
	commitTS  uint64
	// numbers has those of the appends, once they have committed.
	numbers []uint64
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
	_, isPut := withoutTTL(change).Action.(*pb.Change_Put)
	return isPut || change.GetDelete()
}

// Run calls fn, and commits its changes if nothing that it has read has changed. Otherwise it calls fn again, so fn must
// have no other effects. If fn fails, Run changes nothing and returns that error. Taking items from a channel or
// from a single-use iterator is an effect: collect them before Run.
//
// The context's deadline, or else [Config.Timeout], limits all runs together, with their reads and their commits.
// [Txn.Wait] is an exception.
//
// A commit has at most 10,000 changes and conditions, 10,000 keys and spans that were read, and 8 MiB. One key has at
// most 1,023 changes, and a value 6 MiB. Past a limit, Run fails with [ErrInvalid].
//
// A commit whose response is lost is repeated, and takes effect at most once. If no node reports its outcome in time,
// Run fails with [ErrOutcomeUnknown].
func (db *DB) Run(ctx context.Context, fn func(tx *Txn) error) error {
	c := db.clock(ctx)
	pauses := backoff{conflictPauseMin, conflictPauseMax}
	var ticket *pb.Ticket
	var wakeUps uint32
	standBacks, standBackPauses := 0, backoff{standBackMin, standBackMax}
	for {
		run := c
		tx := &Txn{snapshot: Snapshot{db: db, shared: &run}, keys: map[string]keyUse{}}
		err := tx.call(fn)
		if tx.mistake != nil && (err == nil || tx.waits(err)) {
			return tx.mistake
		}
		if tx.waits(err) {
			if err := tx.awaitChange(ctx, wakeUps); err != nil {
				return err
			}
			// The time before a wait gives the next run no priority, and takes none of its own.
			c, pauses, ticket = db.clock(ctx), backoff{conflictPauseMin, conflictPauseMax}, nil
			wakeUps = min(wakeUps, math.MaxUint32-1) + 1
			continue
		}
		var conflict *pb.Conflict
		if err == nil {
			conflict, err = tx.commit(ctx, ticket)
		}
		switch {
		case conflict != nil:
			ticket = conflict.Ticket
			c.obstacle = &Error{Code: "CW-CLIENT-CONFLICT", Message: "the key " + brief(conflict.Key) + " has changed"}
		// The error may also come from another snapshot that the function has read.
		case tx.snapshot.isTooOld.Load() && errors.Is(err, ErrTooOld):
			c.obstacle = &Error{Message: err.Error()}
			errors.As(err, &c.obstacle)
		default:
			return err
		}
		if wakeUps > 0 && standBacks < standBacksMax {
			standBacks, ticket = standBacks+1, nil
			db.pause(ctx, c, standBackPauses.take())
		} else if !conflict.GetTicket().GetIsReserved() {
			// With a reservation, other writers would wait during this pause.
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
		ReadKeys:  tx.readKeys(),
		ReadSpans: tx.spans,
		Ticket:    ticket,
		Changes:   make([]*pb.Change, 0, len(tx.conditions)+len(tx.keys)+len(tx.appends)),
	}
	// The conditions come first, so that their indexes in the request are those that the caller knows.
	request.Changes = append(request.Changes, tx.conditions...)
	for _, use := range tx.keys {
		request.Changes = append(request.Changes, use.changes...)
	}
	request.Changes = append(request.Changes, tx.appends...)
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
	commit := exchange{methodCommit, writesOnce, request, response}
	wasLost, err := tx.snapshot.db.callNotingLoss(ctx, tx.snapshot.clock(ctx), commit)
	if err != nil {
		return nil, tx.snapshot.failed(err)
	}
	return tx.conclude(response, wasLost)
}

// conclude takes the response to the commit. wasLost says that an earlier request has had none.
func (tx *Txn) conclude(response *pb.CommitResponse, wasLost bool) (*pb.Conflict, error) {
	switch outcome := response.Outcome.(type) {
	case *pb.CommitResponse_Conflict:
		return outcome.Conflict, nil
	case *pb.CommitResponse_Unmet:
		unmet := &UnmetError{Condition: int(outcome.Unmet.Condition), Found: keyStateOf(outcome.Unmet.Found)}
		if wasLost {
			// The lost request may still arrive, and find that the condition holds.
			return nil, unknown(&Error{Message: "a response was lost, and now " + unmet.summary()})
		}
		return nil, unmet
	case *pb.CommitResponse_Committed:
		if len(outcome.Committed.Numbers) != len(tx.appends) {
			return nil, unknown(violation("does not number each append"))
		}
		tx.mutex.Lock()
		defer tx.mutex.Unlock()
		tx.commitTS, tx.numbers = outcome.Committed.CommitTs, outcome.Committed.Numbers
		return nil, nil
	}
	return nil, unknown(violation("has no outcome"))
}

// readKeys is for use after the function has returned.
func (tx *Txn) readKeys() [][]byte {
	keys := make([][]byte, 0, len(tx.keys))
	for _, use := range tx.keys {
		if use.wasRead {
			keys = append(keys, use.key)
		}
	}
	return keys
}

// Snapshot returns the snapshot that the transaction reads. Reads through it cause no conflict and end no wait, and they
// do not see the transaction's own changes. They count against the timeout of [DB.Run].
func (tx *Txn) Snapshot() *Snapshot { return &tx.snapshot }

// Time returns the time of the transaction's snapshot, on the cluster's clock. The commit is no earlier.
func (tx *Txn) Time(ctx context.Context) (time.Time, error) { return tx.snapshot.Time(ctx) }

// Expect makes the commit depend on conditions, such as [IfAtLeast]. They test the newest state, without the
// transaction's own changes. They are not reads, so they cause no conflict. If one does not hold, [DB.Run] does not call
// the function again, but returns an [*UnmetError].
func (tx *Txn) Expect(conditions ...Op) {
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	if !tx.takesChanges() {
		return
	}
	for _, op := range conditions {
		if op.condition == nil {
			tx.mistake = cmp.Or(tx.mistake, op.mistake, invalid("Expect takes only conditions"))
			continue
		}
		expect := &pb.Change_Expect{Expect: &pb.Condition{Test: op.condition.Test}}
		tx.conditions = append(tx.conditions, &pb.Change{Key: op.condition.Key, Action: expect})
	}
}

// CommitTimestamp is for use after [DB.Run] has returned. It is 0 unless this run has committed changes.
func (tx *Txn) CommitTimestamp() uint64 {
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	return tx.commitTS
}

// Put sets the value of a key, and removes its deadline.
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

// takesChanges needs the mutex.
func (tx *Txn) takesChanges() bool {
	if tx.stage == succeeded {
		panic("cribwork: a change after the transaction has ended")
	}
	return tx.stage == running
}

// fail keeps the transaction from committing.
func (tx *Txn) fail(mistake *Error) {
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	if tx.takesChanges() {
		tx.mistake = cmp.Or(tx.mistake, mistake)
	}
}

func (tx *Txn) change(key []byte, change *pb.Change) {
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	if !tx.takesChanges() {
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

// GetItem is like [Txn.Get], but also returns the version and the deadline. If the transaction's own change sets the
// deadline, the result counts from [Txn.Time], so it is a little early.
func (tx *Txn) GetItem(ctx context.Context, key []byte) (Item, error) {
	uses, stored, err := tx.read(ctx, [][]byte{key})
	if err != nil {
		return Item{}, err
	}
	item, changes := Item{Key: bytes.Clone(key)}, uses[0].changes
	if len(stored) > 0 {
		item = itemOf(stored[0])
	}
	if len(changes) == 0 {
		return item, nil
	}
	ts, err := tx.snapshot.Timestamp(ctx)
	if err != nil {
		return Item{}, err
	}
	item.Version, item.Deadline = 0, deadlineAfter(item, changes, ts)
	if item.Value, err = evaluate(item.Value, changes); err != nil {
		return Item{}, err
	}
	return item, nil
}

// GetMany is like [Txn.Get] for any number of keys, in one round trip if the values are small. A transaction that has
// read more than 10,000 can neither commit changes nor wait: scan them, or read them through [Txn.Snapshot].
func (tx *Txn) GetMany(ctx context.Context, keys ...[]byte) ([][]byte, error) {
	uses, stored, err := tx.read(ctx, keys)
	if err != nil {
		return nil, err
	}
	values := make([][]byte, len(uses))
	for i, use := range uses {
		if !use.replaces() {
			values[i] = stored[0].Value
			stored = stored[1:]
		}
		if values[i], err = evaluate(values[i], use.changes); err != nil {
			return nil, err
		}
	}
	return values, nil
}

// read returns the use of each key, and the stored states of those whose values the transaction does not replace.
func (tx *Txn) read(ctx context.Context, keys [][]byte) ([]keyUse, []*pb.KeyState, error) {
	uses, err := tx.uses(keys)
	if err != nil {
		return nil, nil, err
	}
	wanted := make([][]byte, 0, len(uses))
	for _, use := range uses {
		if !use.replaces() {
			wanted = append(wanted, use.key)
		}
	}
	stored, err := tx.snapshot.states(ctx, tx.snapshot.clock(ctx), wanted)
	if err != nil {
		return nil, nil, err
	}
	return uses, stored, tx.recordReads(wanted)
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
