package cribwork

import (
	"bytes"
	"context"
	"iter"
	"math"
	"sync/atomic"

	pb "cribwork.invalid/cribwork.git/clients/go/proto/coordinatorpb"
)

// readKeysMax is how many keys a node reads in one request.
const readKeysMax = 10_000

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

func (s Span) clone() Span { return Span{bytes.Clone(s.Start), bytes.Clone(s.End)} }

func (s Span) endsAfter(key []byte) bool { return len(s.End) == 0 || bytes.Compare(key, s.End) < 0 }

// Row is a key with its value.
type Row struct{ Key, Value []byte }

// ScanOption changes what a scan returns.
type ScanOption func(*scanOptions)

type scanOptions struct {
	limit             int
	reverse, keysOnly bool
}

// Limit ends a scan after so many rows. Unlike a break, it also keeps the node from reading further.
func Limit(rows int) ScanOption { return func(o *scanOptions) { o.limit = rows } }

// Reverse returns the last keys first.
func Reverse() ScanOption { return func(o *scanOptions) { o.reverse = true } }

// KeysOnly leaves the values empty.
func KeysOnly() ScanOption { return func(o *scanOptions) { o.keysOnly = true } }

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

// Get returns the value of a key, or nil if it is absent. An empty value is not nil.
func (s *Snapshot) Get(ctx context.Context, key []byte) ([]byte, error) {
	return only(s.GetMany(ctx, key))
}

// GetInt returns the integer of a key, or 0 if it is absent.
func (s *Snapshot) GetInt(ctx context.Context, key []byte) (int64, error) {
	return integer(s.Get(ctx, key))
}

// GetMany is like [Snapshot.Get] for several keys, in one round trip if the values are small.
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
		wanted := keys[:min(len(keys), readKeysMax)]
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

// Scan returns the rows of a span in key order. It fetches a page at a time. An error is the last item.
func (s *Snapshot) Scan(ctx context.Context, span Span, options ...ScanOption) iter.Seq2[Row, error] {
	return s.scan(ctx, span.clone(), scanOptionsOf(options))
}

func (s *Snapshot) scan(ctx context.Context, span Span, o scanOptions) iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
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
				yield(Row{}, err)
				return
			}
			page := response.Pages[0]
			for _, row := range page.Rows {
				if !yield(Row{row.Key, present(row.Value)}, nil) {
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
			return nil, err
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
