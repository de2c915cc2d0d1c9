//go:build v207

package client

import (
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/txnkv"
)

func valueOf(entry []byte) []byte { return entry }

// iterReverse has no lower bound in this version; the caller stops at start.
func iterReverse(snapshot *txnkv.KVSnapshot, _, end []byte) (tikv.Iterator, error) {
	return snapshot.IterReverse(end)
}
