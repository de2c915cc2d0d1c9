package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/tikv/client-go/v2/tikvrpc"
	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/client"
)

// How the transaction of a dead writer ends. An async commit is complete once all its keys are locked.
var fates = []string{"committed", "uncommitted", "async"}

// client-go resolves locks differently for each kind of read.
var reads = map[string]func(*txnkv.KVSnapshot, string) ([]string, error){
	"get": func(snapshot *txnkv.KVSnapshot, key string) ([]string, error) {
		value, err := client.Get(snapshot, key)
		return present(value), err
	},
	"batch-get": func(snapshot *txnkv.KVSnapshot, key string) ([]string, error) {
		found, err := client.BatchGet(snapshot, key, key+"/absent")
		return present(slices.Collect(maps.Values(found))...), err
	},
	"scan": func(snapshot *txnkv.KVSnapshot, key string) ([]string, error) {
		rows, err := client.Scan(snapshot, key, key+"0")
		return valuesOf(rows), err
	},
}

// abandon leaves a lock for the value "new" over the value "old" on each key PREFIX/FATE/READ. Each primary starts with
// the hidden prefix, which must be in another range.
func (p *probe) abandon(ctx context.Context) error {
	dying, err := client.ConnectTxn(p.endpoints, func(call client.Call) (*tikvrpc.Response, error) {
		switch call.Request.Type {
		case tikvrpc.CmdBatchRollback, tikvrpc.CmdTxnHeartBeat:
			return nil, context.Canceled
		case tikvrpc.CmdCommit:
			key := string(call.Request.Commit().Keys[0])
			if !strings.HasPrefix(key, p.hidden) || !strings.Contains(key, "/committed/") {
				return nil, context.Canceled
			}
		}
		return call.Send()
	})
	if err != nil {
		return err
	}
	defer dying.Close()
	for _, fate := range fates {
		protocol := client.TwoPhase
		if fate == "async" {
			protocol = client.Async
		}
		for read := range reads {
			key := p.prefix + fate + "/" + read
			if err := put(ctx, p.store, client.TwoPhase, "old", key); err != nil {
				return err
			}
			if err := put(ctx, dying, protocol, "new", p.hidden+key, key); (err != nil) != (fate == "uncommitted") {
				return fmt.Errorf("the commit of %s returned %v", key, err)
			}
		}
	}
	return nil
}

// resolve reads the keys of abandon. It also reports the keys that client-go took for primaries.
func (p *probe) resolve(ctx context.Context) error {
	var mutex sync.Mutex
	primaries := map[string]bool{}
	store, err := client.ConnectTxn(p.endpoints, func(call client.Call) (*tikvrpc.Response, error) {
		if call.Request.Type == tikvrpc.CmdCheckTxnStatus {
			mutex.Lock()
			primaries[string(call.Request.CheckTxnStatus().PrimaryKey)] = true
			mutex.Unlock()
		}
		return call.Send()
	})
	if err != nil {
		return err
	}
	defer store.Close()
	now, err := store.GetTimestamp(ctx)
	if err != nil {
		return err
	}
	for _, fate := range fates {
		for name, read := range reads {
			values, err := read(store.GetSnapshot(now), p.prefix+fate+"/"+name)
			report(fate+"/"+name, values, err)
		}
	}
	mutex.Lock()
	defer mutex.Unlock()
	report("primaries", slices.AppendSeq([]string{}, maps.Keys(primaries)), nil)
	return nil
}
