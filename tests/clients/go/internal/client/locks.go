package client

import (
	"context"
	"fmt"
	"math"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/tikvrpc"
	"github.com/tikv/client-go/v2/txnkv"
)

// LockedKeys lists the locked keys of [start, end) without resolving their locks.
func LockedKeys(store *txnkv.Client, start, end string) ([]string, error) {
	locks, err := Locks(store, start, end)
	var keys []string
	for _, lock := range locks {
		keys = append(keys, lock.Key)
	}
	return keys, err
}

// Lock identifies one transaction's lock on a key.
type Lock struct {
	Key     string
	StartTS uint64
}

// Locks lists the locks in [start, end).
func Locks(store *txnkv.Client, start, end string) ([]Lock, error) {
	const backoffMillis = 60_000
	backoff := tikv.NewBackofferWithVars(context.Background(), backoffMillis, nil)
	var locks []Lock
	for start < end {
		location, err := store.GetRegionCache().LocateKey(backoff, []byte(start))
		if err != nil {
			return nil, err
		}
		upTo := end
		if len(location.EndKey) > 0 {
			upTo = min(end, string(location.EndKey))
		}
		scan := &kvrpcpb.ScanLockRequest{MaxVersion: math.MaxUint64, StartKey: []byte(start), EndKey: []byte(upTo)}
		response, err := store.SendReq(backoff, tikvrpc.NewRequest(tikvrpc.CmdScanLock, scan), location.Region, tikv.ReadTimeoutMedium)
		if err != nil {
			return nil, err
		}
		found := response.Resp.(*kvrpcpb.ScanLockResponse)
		if found.RegionError != nil {
			if err := backoff.Backoff(tikv.BoRegionMiss(), fmt.Errorf("%v", found.RegionError)); err != nil {
				return nil, err
			}
			continue
		}
		if found.Error != nil {
			return nil, fmt.Errorf("ScanLock: %v", found.Error)
		}
		for _, lock := range found.Locks {
			locks = append(locks, Lock{Key: string(lock.Key), StartTS: lock.LockVersion})
		}
		start = upTo
	}
	return locks, nil
}
