package client

import (
	"context"

	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/txnkv"
)

// Row is a key with its value.
type Row struct{ Key, Value string }

// Get reads one key. Transactions cannot store an empty value, so "" means that the key is absent.
func Get(snapshot *txnkv.KVSnapshot, key string) (string, error) {
	entry, err := snapshot.Get(context.Background(), []byte(key))
	if tikverr.IsErrNotFound(err) {
		return "", nil
	}
	return string(valueOf(entry)), err
}

// BatchGet reads keys and returns those that exist.
func BatchGet(snapshot *txnkv.KVSnapshot, keys ...string) (map[string]string, error) {
	entries, err := snapshot.BatchGet(context.Background(), Bytes(keys...))
	values := make(map[string]string)
	for key, entry := range entries {
		values[key] = string(valueOf(entry))
	}
	return values, err
}

// Scan reads the rows of [start, end) in ascending order.
func Scan(snapshot *txnkv.KVSnapshot, start, end string) ([]Row, error) {
	iterator, err := snapshot.Iter([]byte(start), []byte(end))
	if err != nil {
		return nil, err
	}
	return collect(iterator, "")
}

// ReverseScan reads the rows of [start, end) in descending order.
func ReverseScan(snapshot *txnkv.KVSnapshot, start, end string) ([]Row, error) {
	iterator, err := iterReverse(snapshot, []byte(start), []byte(end))
	if err != nil {
		return nil, err
	}
	return collect(iterator, start)
}

func collect(iterator tikv.Iterator, lowest string) (rows []Row, err error) {
	defer iterator.Close()
	for err == nil && iterator.Valid() && string(iterator.Key()) >= lowest {
		rows = append(rows, Row{string(iterator.Key()), string(iterator.Value())})
		err = iterator.Next()
	}
	return rows, err
}

// Bytes converts strings to the form that client-go takes.
func Bytes(texts ...string) [][]byte {
	converted := make([][]byte, len(texts))
	for i, text := range texts {
		converted[i] = []byte(text)
	}
	return converted
}
