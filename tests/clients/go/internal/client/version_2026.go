//go:build !v207

package client

import (
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/txnkv"
)

func valueOf(entry kv.ValueEntry) []byte { return entry.Value }

func iterReverse(snapshot *txnkv.KVSnapshot, start, end []byte) (tikv.Iterator, error) {
	return snapshot.IterReverse(end, start)
}
