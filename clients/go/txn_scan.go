package cribwork

import (
	"bytes"
	"context"
	"iter"
	"math"
	"slices"

	pb "cribwork.invalid/cribwork.git/clients/go/proto/coordinatorpb"
)

// Scan returns the rows of a span in key order, with the changes that the transaction made before the loop began. An
// error is the last item.
//
// The commit depends on the part of the span that the loop has seen, including the gaps between its rows.
func (tx *Txn) Scan(ctx context.Context, span Span, options ...ScanOption) iter.Seq2[Row, error] {
	return rowsOf(tx.ScanItems(ctx, span, options...))
}

// ScanItems is like [Txn.Scan], but also returns the deadlines, as [Txn.GetItem] does.
func (tx *Txn) ScanItems(ctx context.Context, span Span, options ...ScanOption) iter.Seq2[Item, error] {
	o := scanOptionsOf(options)
	span = o.narrow(span)
	return func(yield func(Item, error) bool) {
		s := &txnScan{tx: tx, span: span, scanOptions: o, yield: yield}
		if err := s.run(ctx); err != nil {
			yield(Item{}, err)
		}
	}
}

// First returns the first row of a scan, if it has one. The commit depends on the span up to that row, or else on all
// of it.
func (tx *Txn) First(ctx context.Context, span Span, options ...ScanOption) (row Row, found bool, err error) {
	return first(tx.Scan(ctx, span, append([]ScanOption{Limit(1)}, options...)...))
}

// Count returns the number of rows of a scan. It fetches their keys, so its cost grows with that number.
func (tx *Txn) Count(ctx context.Context, span Span, options ...ScanOption) (int, error) {
	return count(tx.Scan(ctx, span, append([]ScanOption{KeysOnly()}, options...)...))
}

// txnScan merges the stored rows of a span with the transaction's changes.
type txnScan struct {
	scanOptions
	tx    *Txn
	span  Span
	yield func(Item, error) bool
	// seen is among the spans of the transaction, and grows with each row.
	seen *pb.Span
}

func (s *txnScan) order(a, b []byte) int {
	if s.reverse {
		return bytes.Compare(b, a)
	}
	return bytes.Compare(a, b)
}

func (s *txnScan) run(ctx context.Context) error {
	own, err := s.changedKeys()
	if err != nil || s.limit <= 0 || !s.span.endsAfter(s.span.Start) {
		return err
	}
	// Each change may hide a stored row, so the stored rows end early only after the limit has been reached.
	stored := s.scanOptions
	stored.limit += min(len(own), math.MaxInt-stored.limit)
	for row, err := range s.tx.snapshot.scan(ctx, s.span, stored) {
		if err != nil {
			return err
		}
		for ; len(own) > 0 && s.order(own[0].key, row.Key) < 0; own = own[1:] {
			if goesOn, err := s.emit(Item{Key: bytes.Clone(own[0].key)}, own[0].changes); !goesOn {
				return err
			}
		}
		var changes []*pb.Change
		if len(own) > 0 && bytes.Equal(own[0].key, row.Key) {
			changes = own[0].changes
			own = own[1:]
		}
		if goesOn, err := s.emit(row, changes); !goesOn {
			return err
		}
	}
	for _, use := range own {
		if goesOn, err := s.emit(Item{Key: bytes.Clone(use.key)}, use.changes); !goesOn {
			return err
		}
	}
	return s.record(s.span)
}

// changedKeys returns the keys in the span that the transaction has changed, in the order of the scan.
func (s *txnScan) changedKeys() ([]keyUse, error) {
	s.tx.mutex.Lock()
	defer s.tx.mutex.Unlock()
	var own []keyUse
	for _, use := range s.tx.keys {
		if len(use.changes) > 0 && bytes.Compare(use.key, s.span.Start) >= 0 && s.span.endsAfter(use.key) {
			own = append(own, use)
		}
	}
	slices.SortFunc(own, func(a, b keyUse) int { return s.order(a.key, b.key) })
	return own, s.tx.checkOpen()
}

// emit yields a row unless it is deleted.
func (s *txnScan) emit(row Item, changes []*pb.Change) (goesOn bool, err error) {
	if len(changes) > 0 && changes[len(changes)-1].GetDelete() {
		return true, nil
	}
	seen := s.span
	if s.reverse {
		seen.Start = bytes.Clone(row.Key)
	} else {
		seen.End = successor(row.Key)
	}
	if err := s.record(seen); err != nil {
		return false, err
	}
	row.Deadline = deadlineAfter(row, changes, s.tx.snapshot.ts.Load())
	if s.keysOnly {
		row.Value = []byte{}
	} else if row.Value, err = evaluate(row.Value, changes); err != nil {
		return false, err
	}
	s.limit--
	return s.yield(row, nil) && s.limit > 0, nil
}

// record makes the commit depend on a span, which must share no memory with the caller.
func (s *txnScan) record(seen Span) error {
	s.tx.mutex.Lock()
	defer s.tx.mutex.Unlock()
	if err := s.tx.checkOpen(); err != nil {
		return err
	}
	if s.seen == nil {
		s.seen = new(pb.Span)
		s.tx.spans = append(s.tx.spans, s.seen)
	}
	s.seen.Start = seen.Start
	s.seen.End = seen.End
	return nil
}
