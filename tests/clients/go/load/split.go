package main

import (
	"context"
	"slices"

	"cribwork/tests/clients/go/internal/client"
)

const splitBatch = 64

// split makes the -keys ranges that `cribwork workload bank` makes, with calls that TiKV has too.
func split(o options) (*report, error) {
	result := &report{Operations: o.keys, Complete: true}
	if o.keys == 1 {
		return result, nil
	}
	store, err := client.ConnectTxn(o.endpoints, nil)
	if err != nil {
		return nil, err
	}
	bounds := make([][]byte, o.keys)
	for number := range bounds {
		bounds[number] = spreadKey(o.prefix, number, o.keys)
	}
	for batch := range slices.Chunk(bounds, splitBatch) {
		if _, err := store.SplitRegions(context.Background(), batch, false, nil); err != nil {
			return nil, err
		}
	}
	return result, nil
}
