package cribwork

import (
	"context"
	"time"
)

// Get reads one key at a new timestamp. The value is nil if the key is absent. An empty value is not nil.
func (db *DB) Get(ctx context.Context, key []byte) ([]byte, error) {
	return db.Snapshot().Get(ctx, key)
}

// Put runs a transaction that only calls [Txn.Put]. [DB.Apply] takes one round trip less, but cannot repeat a lost request.
func (db *DB) Put(ctx context.Context, key, value []byte) error {
	return db.write(ctx, func(tx *Txn) { tx.Put(key, value) })
}

// PutWithTTL runs a transaction that only calls [Txn.PutWithTTL].
func (db *DB) PutWithTTL(ctx context.Context, key, value []byte, ttl time.Duration) error {
	return db.write(ctx, func(tx *Txn) { tx.PutWithTTL(key, value, ttl) })
}

// Delete runs a transaction that only calls [Txn.Delete].
func (db *DB) Delete(ctx context.Context, key []byte) error {
	return db.write(ctx, func(tx *Txn) { tx.Delete(key) })
}

// Append runs a transaction that only calls [Txn.Append], and returns the number of the entry.
func (db *DB) Append(ctx context.Context, log, value []byte) (int64, error) {
	var entry Appended
	err := db.write(ctx, func(tx *Txn) { entry = tx.Append(log, value) })
	return entry.Number(), err
}

func (db *DB) write(ctx context.Context, change func(tx *Txn)) error {
	return db.Run(ctx, func(tx *Txn) error {
		change(tx)
		return nil
	})
}
