package cribwork

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	pb "cribwork.invalid/cribwork.git/clients/go/proto/coordinatorpb"
)

// Op is a part of a one-shot transaction; see [DB.Apply]. It has its own copy of its key and value.
type Op struct {
	condition *pb.Condition
	change    *pb.Change
	// Either is nil, or the key of a get or a receipt.
	get, receipt []byte
	receiptTTLMs uint64
	// mistake is why the operation is invalid, or nil.
	mistake *Error
}

// IfEquals requires that a key has this value. Nil stands for an absent key, as in the result of a read.
func IfEquals(key, value []byte) Op {
	if value == nil {
		return IfAbsent(key)
	}
	return Op{condition: &pb.Condition{Key: bytes.Clone(key), Test: &pb.Condition_Equals{Equals: bytes.Clone(value)}}}
}

// IfAbsent requires that a key has no value.
func IfAbsent(key []byte) Op {
	return Op{condition: &pb.Condition{Key: bytes.Clone(key), Test: &pb.Condition_Absent{Absent: true}}}
}

// IfVersion requires that a key has this [KeyState.Version].
func IfVersion(key []byte, version uint64) Op {
	return Op{condition: &pb.Condition{Key: bytes.Clone(key), Test: &pb.Condition_Version{Version: version}}}
}

// IfAtLeast requires that a key's integer is not below a bound. An absent key counts as 0.
func IfAtLeast(key []byte, bound int64) Op {
	return Op{condition: &pb.Condition{Key: bytes.Clone(key), Test: &pb.Condition_AtLeast{AtLeast: bound}}}
}

// IfAtMost requires that a key's integer is not above a bound. An absent key counts as 0.
func IfAtMost(key []byte, bound int64) Op {
	return Op{condition: &pb.Condition{Key: bytes.Clone(key), Test: &pb.Condition_AtMost{AtMost: bound}}}
}

// Put sets the value of a key, and removes its deadline.
func Put(key, value []byte) Op {
	return Op{change: &pb.Change{Key: bytes.Clone(key), Action: putOf(bytes.Clone(value))}}
}

// PutInt stores an integer as decimal text.
func PutInt(key []byte, number int64) Op { return Put(key, decimal(number)) }

// Delete removes a key.
func Delete(key []byte) Op {
	return Op{change: &pb.Change{Key: bytes.Clone(key), Action: &pb.Change_Delete{Delete: true}}}
}

// Add adds to the integer of a key. An absent key counts as 0.
func Add(key []byte, amount int64) Op {
	return Op{change: &pb.Change{Key: bytes.Clone(key), Action: &pb.Change_Add{Add: amount}}}
}

// Min keeps the smaller of a key's integer and number. An absent key gets number.
func Min(key []byte, number int64) Op {
	return Op{change: &pb.Change{Key: bytes.Clone(key), Action: &pb.Change_Min{Min: number}}}
}

// Max keeps the larger of a key's integer and number. An absent key gets number.
func Max(key []byte, number int64) Op {
	return Op{change: &pb.Change{Key: bytes.Clone(key), Action: &pb.Change_Max{Max: number}}}
}

// Get returns the state of a key after the transaction.
func Get(key []byte) Op { return Op{get: present(bytes.Clone(key))} }

// Receipt records the outcome in a new key, which must be unique to this transaction. A later call with the same receipt
// changes nothing, and returns that outcome. Delete the key once no such call can still be running, or let it expire
// with [Op.WithTTL].
func Receipt(key []byte) Op { return Op{receipt: present(bytes.Clone(key))} }

// KeyState is a key with its value and version.
type KeyState struct {
	Key []byte
	// Value is nil if the key is absent.
	Value []byte
	// Version is the commit timestamp of the value, or 0 if the key is absent.
	Version uint64
}

// Applied is the result of a one-shot transaction whose conditions held.
type Applied struct {
	CommitTimestamp uint64
	// Keys has the new state of each key of a Get, Add, Min or Max, in key order.
	Keys []KeyState
	// Repeated says that an earlier request with the same receipt has made the changes. The client then reads Keys at
	// CommitTimestamp, and leaves them empty if it cannot.
	Repeated bool
}

// State returns the new state of one of [Applied.Keys]. Even if it fails, the transaction has made its changes.
func (a Applied) State(key []byte) (KeyState, error) {
	if i := slices.IndexFunc(a.Keys, func(state KeyState) bool { return bytes.Equal(state.Key, key) }); i >= 0 {
		return a.Keys[i], nil
	}
	if a.Repeated && len(a.Keys) == 0 {
		return KeyState{}, &Error{
			Code:    "CW-CLIENT-RESULT-LOST",
			Message: fmt.Sprintf("an earlier call has made the changes, at %d, and their results could not be read", a.CommitTimestamp),
			Hint:    "do not make the changes again; read the keys for their current values",
		}
	}
	return KeyState{}, fmt.Errorf("cribwork: the transaction has no Get, Add, Min or Max for the key %s", brief(key))
}

// Result is the result of [DB.Exec].
type Result struct {
	Applied
	// Numbers has the number of each [Append], in the order of the operations. If Repeated is set, it is empty once
	// garbage collection has passed the commit.
	Numbers []int64

	states []*pb.KeyState
}

// Item is like [Applied.State], but also returns the deadline.
func (r Result) Item(key []byte) (Item, error) {
	if i := slices.IndexFunc(r.states, func(state *pb.KeyState) bool { return bytes.Equal(state.Key, key) }); i >= 0 {
		return itemOf(r.states[i]), nil
	}
	_, err := r.State(key)
	return Item{}, err
}

// UnmetError says that a condition did not hold, so nothing has changed.
type UnmetError struct {
	// Condition is its index among the conditions.
	Condition int
	// Found has only the key if Repeated is set.
	Found KeyState
	// Repeated says that this is the outcome of an earlier request with the same receipt.
	Repeated bool
}

func (e *UnmetError) Error() string { return "cribwork: " + e.summary() }

func (e *UnmetError) summary() string {
	return fmt.Sprintf("condition %d does not hold for the key %s", e.Condition, brief(e.Found.Key))
}

// Apply checks all conditions and makes all changes, atomically and in one request. The conditions test the state
// before the transaction; if one does not hold, the error is an [*UnmetError].
//
// A request whose response is lost is repeated only if it has a [Receipt], or no changes. Otherwise Apply fails with
// [ErrOutcomeUnknown]. A request has at most 1 MiB.
func (db *DB) Apply(ctx context.Context, ops ...Op) (Applied, error) {
	result, err := db.Exec(ctx, ops...)
	return result.Applied, err
}

// Exec is like [DB.Apply], but also returns the numbers of appends and the deadlines of keys.
func (db *DB) Exec(ctx context.Context, ops ...Op) (Result, error) {
	request, effect := &pb.ApplyRequest{Keyspace: db.keyspace}, reads
	for _, op := range ops {
		switch {
		case op.mistake != nil:
			return Result{}, op.mistake
		case op.condition != nil:
			request.Conditions = append(request.Conditions, op.condition)
		case op.change != nil:
			request.Changes, effect = append(request.Changes, op.change), writes
		case op.get != nil:
			request.Gets = append(request.Gets, op.get)
		case len(op.receipt) == 0 || request.Receipt != nil:
			return Result{}, invalid("an operation or a receipt is empty, or there are two receipts")
		default:
			request.Receipt, request.ReceiptTtlMs = op.receipt, op.receiptTTLMs
		}
	}
	if request.Receipt != nil {
		effect = writesOnce
	}
	c := db.clock(ctx)
	// An older node would ignore the keyspace, and write outside it.
	if db.keyspace != "" && !db.hasRead.Load() {
		if _, err := db.Snapshot().read(ctx, c, &pb.ReadRequest{}); err != nil {
			return Result{}, err
		}
	}
	response := new(pb.ApplyResponse)
	if err := db.call(ctx, c, exchange{methodApply, effect, request, response}); err != nil {
		return Result{}, err
	}
	if unmet := response.GetUnmet(); unmet != nil {
		return Result{}, &UnmetError{int(unmet.Condition), keyStateOf(unmet.Found), response.Repeated}
	}
	if response.Outcome == nil {
		return Result{}, unknown(violation("has no outcome"))
	}
	applied := response.GetApplied()
	result := Result{Applied: Applied{CommitTimestamp: applied.GetCommitTs(), Repeated: response.Repeated}, states: applied.GetKeys()}
	if result.Repeated {
		// A receipt does not keep the states. Returning the error of this read would say that nothing has changed.
		result.states, _ = db.SnapshotAt(result.CommitTimestamp).states(ctx, c, reportedKeys(request))
	}
	for _, state := range result.states {
		result.Keys = append(result.Keys, keyStateOf(state))
	}
	for _, number := range applied.GetNumbers() {
		result.Numbers = append(result.Numbers, int64(number))
	}
	return result, nil
}

// reportedKeys returns the keys whose states the response to a request has, in order.
func reportedKeys(request *pb.ApplyRequest) [][]byte {
	keys := slices.Clone(request.Gets)
	for _, change := range request.Changes {
		switch withoutTTL(change).Action.(type) {
		case *pb.Change_Add, *pb.Change_Min, *pb.Change_Max:
			keys = append(keys, change.Key)
		}
	}
	slices.SortFunc(keys, bytes.Compare)
	return slices.CompactFunc(keys, bytes.Equal)
}

func keyStateOf(state *pb.KeyState) KeyState {
	return KeyState{state.GetKey(), state.GetValue(), state.GetVersion()}
}
