package cribwork

import (
	"time"

	pb "cribwork.invalid/cribwork.git/clients/go/proto/coordinatorpb"
)

// TTLMax is the longest time to live: ten years. The shortest is a millisecond.
const TTLMax = 3653 * 24 * time.Hour

// PutWithTTL sets the value of a key until ttl after the commit. From that deadline on, every read finds the key absent,
// and a transaction that has read the value conflicts.
//
// If ttl is below a millisecond or above [TTLMax], [DB.Run] fails with [ErrInvalid].
func (tx *Txn) PutWithTTL(key, value []byte, ttl time.Duration) {
	tx.changeWithTTL(Put(key, value), ttl)
}

// AddWithTTL is like [Txn.Add], and gives an absent key a time to live. A key that has a value keeps its deadline, or
// stays without one. So it counts the events in a window of time.
func (tx *Txn) AddWithTTL(key []byte, amount int64, ttl time.Duration) {
	tx.changeWithTTL(Add(key, amount), ttl)
}

// MinWithTTL is like [Txn.Min], with a time to live as in [Txn.AddWithTTL].
func (tx *Txn) MinWithTTL(key []byte, number int64, ttl time.Duration) {
	tx.changeWithTTL(Min(key, number), ttl)
}

// MaxWithTTL is like [Txn.Max], with a time to live as in [Txn.AddWithTTL].
func (tx *Txn) MaxWithTTL(key []byte, number int64, ttl time.Duration) {
	tx.changeWithTTL(Max(key, number), ttl)
}

func (tx *Txn) changeWithTTL(op Op, ttl time.Duration) {
	if op = op.WithTTL(ttl); op.mistake != nil {
		tx.fail(op.mistake)
	} else {
		tx.change(op.change.Key, op.change)
	}
}

// WithTTL returns the operation with a time to live, as in [Txn.PutWithTTL] and [Txn.AddWithTTL]. The operation must be
// a put, an [Add], a [Min], a [Max], an [Append] or a [Receipt]. Otherwise [DB.Apply] fails with [ErrInvalid].
func (op Op) WithTTL(ttl time.Duration) Op {
	if op.mistake != nil {
		return op
	}
	if ttl < time.Millisecond || ttl > TTLMax {
		return Op{mistake: invalid("the time to live is %v, but must be from 1 ms to ten years", ttl)}
	}
	ttlMs := uint64((ttl + time.Millisecond - 1) / time.Millisecond)
	if op.receipt != nil {
		return Op{receipt: op.receipt, receiptTTLMs: ttlMs}
	}
	expiring := &pb.Expiring{TtlMs: ttlMs}
	switch action := withoutTTL(op.change).GetAction().(type) {
	case *pb.Change_Put:
		expiring.Action = &pb.Expiring_Put{Put: action.Put}
	case *pb.Change_Add:
		expiring.Action = &pb.Expiring_Add{Add: action.Add}
	case *pb.Change_Min:
		expiring.Action = &pb.Expiring_Min{Min: action.Min}
	case *pb.Change_Max:
		expiring.Action = &pb.Expiring_Max{Max: action.Max}
	case *pb.Change_Append:
		expiring.Action = &pb.Expiring_Append{Append: action.Append}
	default:
		return Op{mistake: invalid("a condition, a deletion or a get cannot have a time to live")}
	}
	return Op{change: &pb.Change{Key: op.change.Key, Action: &pb.Change_Expiring{Expiring: expiring}}}
}

// withoutTTL returns a change that has the same action, but no time to live. It may lack the key.
func withoutTTL(change *pb.Change) *pb.Change {
	switch action := change.GetExpiring().GetAction().(type) {
	case *pb.Expiring_Put:
		return &pb.Change{Action: putOf(action.Put)}
	case *pb.Expiring_Add:
		return &pb.Change{Action: &pb.Change_Add{Add: action.Add}}
	case *pb.Expiring_Min:
		return &pb.Change{Action: &pb.Change_Min{Min: action.Min}}
	case *pb.Expiring_Max:
		return &pb.Change{Action: &pb.Change_Max{Max: action.Max}}
	case *pb.Expiring_Append:
		return &pb.Change{Action: &pb.Change_Append{Append: action.Append}}
	}
	return change
}

func deadlineOf(unixMs uint64) time.Time {
	if unixMs == 0 {
		return time.Time{}
	}
	return time.UnixMilli(int64(unixMs))
}

// deadlineAfter returns the deadline that a stored item would have if the changes committed at ts.
func deadlineAfter(stored Item, changes []*pb.Change, ts uint64) time.Time {
	deadline, isPresent := stored.Deadline, stored.Value != nil
	for _, change := range changes {
		if replaces(change) || !isPresent {
			deadline = time.Time{}
			if expiring := change.GetExpiring(); expiring != nil {
				deadline = deadlineOf(ts>>logicalBits + expiring.TtlMs)
			}
		}
		isPresent = !change.GetDelete()
	}
	return deadline
}
