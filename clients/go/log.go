package cribwork

import (
	"bytes"
	"encoding/binary"
	"math/bits"
	"slices"
	"time"

	"cribwork.invalid/cribwork.git/clients/go/internal/tuples"
	pb "cribwork.invalid/cribwork.git/clients/go/proto/coordinatorpb"
)

// Appended stands for an entry that a transaction appends to a log.
type Appended struct {
	tx    *Txn
	index int
}

// Number is for use after [DB.Run] has returned. It is 0 unless the run that has appended the entry has committed.
func (a Appended) Number() int64 {
	if a.tx == nil {
		return 0
	}
	a.tx.mutex.Lock()
	defer a.tx.mutex.Unlock()
	if a.index >= len(a.tx.numbers) {
		return 0
	}
	return int64(a.tx.numbers[a.index])
}

// Append makes a value the next entry of a log. The entries are numbered 1, 2, 3 in commit order, without gaps, and an
// append causes no conflict. The transaction does not see its own appends.
//
// A log is named by a key prefix; see [LogKey]. The key that is this prefix and the byte 0xff counts its entries, and
// the transaction may not change that key too.
func (tx *Txn) Append(log, value []byte) Appended { return tx.append(Append(log, value)) }

// AppendWithTTL is like [Txn.Append], and the entry expires as in [Txn.PutWithTTL]. Its number is never used again.
func (tx *Txn) AppendWithTTL(log, value []byte, ttl time.Duration) Appended {
	return tx.append(Append(log, value).WithTTL(ttl))
}

func (tx *Txn) append(op Op) Appended {
	if op.mistake != nil {
		tx.fail(op.mistake)
		return Appended{}
	}
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	if !tx.takesChanges() {
		return Appended{}
	}
	tx.appends = append(tx.appends, op.change)
	return Appended{tx, len(tx.appends) - 1}
}

// Append makes a value the next entry of a log, as [Txn.Append] does. [DB.Exec] returns its number.
func Append(log, value []byte) Op {
	return Op{change: &pb.Change{Key: bytes.Clone(log), Action: &pb.Change_Append{Append: bytes.Clone(value)}}}
}

// LogKey returns the key of an entry: the log's prefix, and then the number as a tuple has it. So entry 7 of the log
// tuple.Pack("orders") is tuple.Pack("orders", 7). A negative number counts as 0.
func LogKey(log []byte, number int64) []byte {
	magnitude := uint64(max(number, 0))
	digits := binary.BigEndian.AppendUint64(nil, magnitude)[bits.LeadingZeros64(magnitude)/8:]
	return slices.Concat(log, []byte{tuples.CodeZero + byte(len(digits))}, digits)
}

// LogSpan returns the span of a log's entries after a number. With 0, it has all of them. It never has the counter.
func LogSpan(log []byte, after int64) Span {
	return Span{Prefix(LogKey(log, after)).End, slices.Concat(log, []byte{tuples.CodeLongPositive})}
}

// LogNumber is the reverse of [LogKey]. It fails with [ErrInvalid] if the key is not that of an entry of the log.
func LogNumber(log, key []byte) (int64, error) {
	var number int64
	for _, digit := range key[min(len(log)+1, len(key)):] {
		number = number<<8 | int64(digit)
	}
	if number < 1 || !bytes.Equal(key, LogKey(log, number)) {
		return 0, invalid("the key %s is not an entry of the log %s", brief(key), brief(log))
	}
	return number, nil
}
