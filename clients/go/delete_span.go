package cribwork

import (
	"context"
	"errors"
	"fmt"
)

// One transaction deletes at most so many keys of a span, with so many bytes.
const (
	deleteKeysMax  = 10_000
	deleteBytesMax = 4 << 20
)

// DeleteSpan deletes all keys of a span, and returns their number. It reads the span, so a new key in it is a conflict.
//
// If there are more than 10,000 keys, or they have more than 4 MiB, it deletes none and fails with [ErrInvalid]. The
// deletions also count against the limits of [DB.Run].
func (tx *Txn) DeleteSpan(ctx context.Context, span Span) (int, error) {
	keys, hasMore, err := tx.deletable(ctx, span)
	if err != nil {
		return 0, err
	}
	if hasMore {
		tooMany := invalid("the span has more than 10,000 keys or 4 MiB of keys, which one transaction cannot delete")
		tooMany.Hint = "DB.DeleteSpan deletes it in batches"
		return 0, tooMany
	}
	for _, key := range keys {
		tx.Delete(key)
	}
	return len(keys), nil
}

// DeleteSpan deletes all keys of a span, and returns their number. Within the limits of [Txn.DeleteSpan], it is atomic.
// Beyond them, it runs one transaction for each batch, in key order, and a key that is written meanwhile may stay.
//
// [Config.Timeout] limits each batch. If a later batch fails, the error is [ErrOutcomeUnknown], and the number is that
// of the earlier ones. Call it again to delete the rest.
func (db *DB) DeleteSpan(ctx context.Context, span Span) (int, error) {
	for deleted := 0; ; {
		var keys [][]byte
		var hasMore bool
		err := db.Run(ctx, func(tx *Txn) (err error) {
			keys, hasMore, err = tx.deletable(ctx, span)
			for _, key := range keys {
				tx.Delete(key)
			}
			return err
		})
		if cause := new(Error); deleted > 0 && errors.As(err, &cause) {
			partial := unknown(&Error{Message: fmt.Sprintf("%d keys were deleted, and then: %s", deleted, cause.summary())})
			partial.Hint = "call DeleteSpan again"
			return deleted, partial
		}
		if err != nil {
			return deleted, err
		}
		if deleted += len(keys); !hasMore {
			return deleted, nil
		}
		span.Start = successor(keys[len(keys)-1])
	}
}

// deletable returns the first keys of a span, as many as one transaction deletes.
func (tx *Txn) deletable(ctx context.Context, span Span) (keys [][]byte, hasMore bool, err error) {
	size := 0
	for row, err := range tx.Scan(ctx, span, KeysOnly(), Limit(deleteKeysMax+1)) {
		if err != nil {
			return nil, false, err
		}
		if size += len(row.Key); len(keys) == deleteKeysMax || len(keys) > 0 && size > deleteBytesMax {
			return keys, true, nil
		}
		keys = append(keys, row.Key)
	}
	return keys, false, nil
}
