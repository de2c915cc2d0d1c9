package cribwork

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"math"
	"slices"
	"sync/atomic"
	"time"

	pb "cribwork.invalid/cribwork.git/clients/go/proto/coordinatorpb"
)

const (
	// readKeysMax is how many keys a node reads in one request.
	readKeysMax = 10_000
	// A response has about so many bytes, including its keys, so a request gains nothing from more.
	readBytesMax = 1 << 20
	// A timestamp has the Unix time in milliseconds above so many bits.
	logicalBits = 18
)

// Span is the keys from Start up to, not including, End. An empty End means no bound.
type Span struct{ Start, End []byte }

// Prefix returns the span of the keys that start with prefix.
func Prefix(prefix []byte) Span {
	end := bytes.Clone(prefix)
	for len(end) > 0 && end[len(end)-1] == 0xff {
		end = end[:len(end)-1]
	}
	if len(end) > 0 {
		end[len(end)-1]++
	}
	return Span{bytes.Clone(prefix), end}
}

// KeySpan returns the span that has only this key, for example to follow it in a feed.
func KeySpan(key []byte) Span { return Span{bytes.Clone(key), successor(key)} }

// successor returns the first key after key.
func successor(key []byte) []byte { return append(slices.Clip(key), 0) }

func (s Span) clone() Span { return Span{bytes.Clone(s.Start), bytes.Clone(s.End)} }

func (s Span) endsAfter(key []byte) bool { return len(s.End) == 0 || bytes.Compare(key, s.End) < 0 }

// Row is a key with its value.
type Row struct{ Key, Value []byte }

// Item is a key with its value, and what else a read knows of it.
type Item struct {
	Key []byte
	// Value is nil if the key is absent.
	Value []byte
	// Version is as in [KeyState]. It is 0 in a scan, and if the transaction has changed the key.
	Version uint64
	// Deadline is when the value expires, on the cluster's clock. It is the zero time if the value does not expire.
	Deadline time.Time

	_ struct{}
}

func itemOf(state *pb.KeyState) Item {
	return Item{Key: state.Key, Value: state.Value, Version: state.Version, Deadline: deadlineOf(state.DeadlineMs)}
}

// ScanOption changes what a scan returns.
type ScanOption func(*scanOptions)

type scanOptions struct {
	limit             int
	reverse, keysOnly bool
	// after is nil, or the key after which the scan begins.
	after []byte
}

// Limit ends a scan after so many rows. Unlike a break, it also keeps the node from reading further.
func Limit(rows int) ScanOption { return func(o *scanOptions) { o.limit = rows } }

// Reverse returns the last keys first.
func Reverse() ScanOption { return func(o *scanOptions) { o.reverse = true } }

// KeysOnly leaves the values empty.
func KeysOnly() ScanOption { return func(o *scanOptions) { o.keysOnly = true } }

// After leaves out the rows up to and including this key, in the order of the scan. Pass the last key of a page to get
// the next page. Nil leaves out nothing.
func After(key []byte) ScanOption {
	key = bytes.Clone(key)
	return func(o *scanOptions) { o.after = key }
}

// narrow returns a copy of the part of a span that [After] leaves.
func (o scanOptions) narrow(span Span) Span {
	span = span.clone()
	switch {
	case o.after == nil:
	case !o.reverse:
		if bytes.Compare(o.after, span.Start) >= 0 {
			span.Start = successor(o.after)
		}
	case len(o.after) == 0:
		// No key precedes the empty one, but an empty end would mean no bound.
		return Span{[]byte{0}, []byte{0}}
	case span.endsAfter(o.after):
		span.End = o.after
	}
	return span
}

func scanOptionsOf(options []ScanOption) scanOptions {
	o := scanOptions{limit: math.MaxInt}
	for _, option := range options {
		option(&o)
	}
	return o
}

// Snapshot reads at one timestamp, and takes no locks. It is safe for concurrent use, and needs no closing. Once garbage
// collection has passed it, its reads fail with [ErrTooOld].
type Snapshot struct {
	db *DB
	ts atomic.Uint64
	// shared is the clock of the transaction that reads this snapshot, or nil.
	shared *clock
	// isTooOld is set once garbage collection has refused a call at this timestamp.
	isTooOld atomic.Bool
}

func (s *Snapshot) failed(err error) error {
	if errors.Is(err, ErrTooOld) {
		s.isTooOld.Store(true)
	}
	return err
}

// clock returns the limit of a call that starts now.
func (s *Snapshot) clock(ctx context.Context) clock {
	if s.shared != nil {
		return s.shared.within(ctx)
	}
	return s.db.clock(ctx)
}

// Snapshot returns a snapshot whose first read chooses the timestamp.
func (db *DB) Snapshot() *Snapshot { return &Snapshot{db: db} }

// SnapshotAt returns the snapshot at the timestamp of a commit, of a feed's checkpoint, or of another snapshot.
func (db *DB) SnapshotAt(ts uint64) *Snapshot {
	s := db.Snapshot()
	s.ts.Store(ts)
	return s
}

// Timestamp returns the timestamp of the snapshot. If there is none yet, it fetches one.
func (s *Snapshot) Timestamp(ctx context.Context) (uint64, error) {
	if s.ts.Load() == 0 {
		if _, err := s.read(ctx, s.clock(ctx), &pb.ReadRequest{}); err != nil {
			return 0, err
		}
	}
	return s.ts.Load(), nil
}

// Time returns the time of the snapshot, on the cluster's clock. If there is no timestamp yet, it fetches one.
func (s *Snapshot) Time(ctx context.Context) (time.Time, error) {
	ts, err := s.Timestamp(ctx)
	if err != nil {
		return time.Time{}, err
	}
	return TimeOf(ts), nil
}

// TimeOf returns the time of a timestamp, to the millisecond.
func TimeOf(ts uint64) time.Time { return time.UnixMilli(int64(ts >> logicalBits)) }

// Get returns the value of a key, or nil if it is absent. An empty value is not nil.
func (s *Snapshot) Get(ctx context.Context, key []byte) ([]byte, error) {
	return only(s.GetMany(ctx, key))
}

// GetInt returns the integer of a key, or 0 if it is absent.
func (s *Snapshot) GetInt(ctx context.Context, key []byte) (int64, error) {
	return integer(s.Get(ctx, key))
}

// GetItem is like [Snapshot.Get], but also returns the version and the deadline.
func (s *Snapshot) GetItem(ctx context.Context, key []byte) (Item, error) {
	states, err := s.states(ctx, s.clock(ctx), [][]byte{key})
	if err != nil {
		return Item{}, err
	}
	return itemOf(states[0]), nil
}

// GetMany is like [Snapshot.Get] for any number of keys, in one round trip if the values are small.
func (s *Snapshot) GetMany(ctx context.Context, keys ...[]byte) ([][]byte, error) {
	states, err := s.states(ctx, s.clock(ctx), keys)
	if err != nil {
		return nil, err
	}
	values := make([][]byte, len(states))
	for i, state := range states {
		values[i] = state.Value
	}
	return values, nil
}

func (s *Snapshot) states(ctx context.Context, c clock, keys [][]byte) ([]*pb.KeyState, error) {
	states := make([]*pb.KeyState, 0, len(keys))
	for len(keys) > 0 {
		wanted := firstBatch(keys)
		response, err := s.read(ctx, c, &pb.ReadRequest{Keys: wanted})
		if err != nil {
			return nil, err
		}
		if len(response.Keys) == 0 || len(response.Keys) > len(wanted) {
			return nil, violation("has the wrong number of keys")
		}
		states = append(states, response.Keys...)
		keys = keys[len(response.Keys):]
	}
	return states, nil
}

// firstBatch returns the first keys, as many as one request should have.
func firstBatch(keys [][]byte) [][]byte {
	size := 0
	for i, key := range keys {
		if i == readKeysMax || size > readBytesMax {
			return keys[:i]
		}
		size += len(key)
	}
	return keys
}

// Scan returns the rows of a span in key order. It fetches a page at a time. An error is the last item.
func (s *Snapshot) Scan(ctx context.Context, span Span, options ...ScanOption) iter.Seq2[Row, error] {
	return rowsOf(s.ScanItems(ctx, span, options...))
}

// ScanItems is like [Snapshot.Scan], but also returns the deadlines.
func (s *Snapshot) ScanItems(ctx context.Context, span Span, options ...ScanOption) iter.Seq2[Item, error] {
	o := scanOptionsOf(options)
	return s.scan(ctx, o.narrow(span), o)
}

// First returns the first row of a scan, if it has one.
func (s *Snapshot) First(ctx context.Context, span Span, options ...ScanOption) (row Row, found bool, err error) {
	return first(s.Scan(ctx, span, append([]ScanOption{Limit(1)}, options...)...))
}

// Count returns the number of rows of a scan. It fetches their keys, so its cost grows with that number.
func (s *Snapshot) Count(ctx context.Context, span Span, options ...ScanOption) (int, error) {
	return count(s.Scan(ctx, span, append([]ScanOption{KeysOnly()}, options...)...))
}

func rowsOf(items iter.Seq2[Item, error]) iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
		items(func(item Item, err error) bool { return yield(Row{item.Key, item.Value}, err) })
	}
}

func first(rows iter.Seq2[Row, error]) (Row, bool, error) {
	for row, err := range rows {
		return row, err == nil, err
	}
	return Row{}, false, nil
}

func count(rows iter.Seq2[Row, error]) (int, error) {
	total := 0
	for _, err := range rows {
		if err != nil {
			return 0, err
		}
		total++
	}
	return total, nil
}

func (s *Snapshot) scan(ctx context.Context, span Span, o scanOptions) iter.Seq2[Item, error] {
	return func(yield func(Item, error) bool) {
		if !span.endsAfter(span.Start) {
			return
		}
		rest := &pb.Span{Start: span.Start, End: span.End}
		for left := o.limit; left > 0 && rest != nil; {
			scan := &pb.Scan{Span: rest, Reverse: o.reverse, KeysOnly: o.keysOnly}
			if left < math.MaxInt32/2 {
				scan.Limit = uint32(left)
			}
			response, err := s.read(ctx, s.clock(ctx), &pb.ReadRequest{Scans: []*pb.Scan{scan}})
			if err == nil && len(response.Pages) != 1 {
				err = violation("has the wrong number of pages")
			}
			if err != nil {
				yield(Item{}, err)
				return
			}
			page := response.Pages[0]
			for _, row := range page.Rows {
				if !yield(Item{Key: row.Key, Value: present(row.Value), Deadline: deadlineOf(row.DeadlineMs)}, nil) {
					return
				}
			}
			left, rest = left-len(page.Rows), page.Rest
		}
	}
}

func (s *Snapshot) read(ctx context.Context, c clock, request *pb.ReadRequest) (*pb.ReadResponse, error) {
	for response := new(pb.ReadResponse); ; {
		request.Keyspace, request.ReadTs = s.db.keyspace, s.ts.Load()
		if err := s.db.call(ctx, c, exchange{methodRead, reads, request, response}); err != nil {
			return nil, s.failed(err)
		}
		if !s.db.hasRead.Load() {
			s.db.hasRead.Store(true)
		}
		// If a concurrent read has chosen the timestamp first, read again at that one.
		if request.ReadTs != 0 || s.ts.CompareAndSwap(0, response.ReadTs) {
			return response, nil
		}
	}
}

func only(values [][]byte, err error) ([]byte, error) {
	if err != nil {
		return nil, err
	}
	return values[0], nil
}

// present keeps an empty value apart from an absent one.
func present(value []byte) []byte {
	if value == nil {
		return []byte{}
	}
	return value
}
