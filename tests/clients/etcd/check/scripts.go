// The cases of the differential test that random requests would rarely or never reach.

package main

import (
	"fmt"
	"math"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

const (
	keyBytesMax     = 8128
	requestBytesMax = 3 << 19
	txnOpsMax       = 128
	txnLevelsMax    = 16
	ttlMax          = 9_000_000_000
)

type script struct {
	name string
	run  func(*pair)
}

var openingScripts = []script{
	{"an empty store", emptyStore},
	{"bad requests", badRequests},
	{"duplicate keys", duplicateKeys},
	{"limits", limits},
	{"comparisons", comparisons},
	{"sorting and paging", sortingAndPaging},
	{"leases", leaseEdges},
	{"watch ids", watchIDs},
	{"progress notifications", progressNotifications},
	{"fragments", fragments},
	{"compaction", compactionEdges},
	{"locks", func(p *pair) { p.contendForLock(false); p.contendForLock(true) }},
	{"elections", func(p *pair) { p.contendForElection(false); p.contendForElection(true) }},
	{"locks and elections with bad input", recipesWithBadInput},
	{"a lock without a lease", lockWithoutLease},
}

var closingScripts = []script{
	{"the whole history", wholeHistory},
	{"a key written twice in a revision", writtenTwice},
}

func (p *pair) runScripts(scripts []script) {
	for _, script := range scripts {
		p.step = fmt.Sprintf("script %q", script.name)
		script.run(p)
		p.closeWatches()
	}
}

func put(key, value string) *pb.PutRequest {
	return &pb.PutRequest{Key: []byte(key), Value: []byte(value), PrevKv: true}
}

// prefix reads the keys below `name/`.
func prefix(name string) *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte(name + "/"), RangeEnd: []byte(name + "0")}
}

func remove(key, end string) *pb.DeleteRangeRequest {
	return &pb.DeleteRangeRequest{Key: []byte(key), RangeEnd: []byte(end), PrevKv: true}
}

func everything(revision int64) *pb.RangeRequest {
	return &pb.RangeRequest{Key: noEnd, RangeEnd: noEnd, Revision: revision}
}

func watchEverything(start int64) *pb.WatchCreateRequest {
	return &pb.WatchCreateRequest{Key: noEnd, RangeEnd: noEnd, StartRevision: start, PrevKv: true}
}

func ops(requests ...proto.Message) (operations []*pb.RequestOp) {
	for _, request := range requests {
		operations = append(operations, op(request))
	}
	return operations
}

func then(requests ...proto.Message) *pb.TxnRequest { return &pb.TxnRequest{Success: ops(requests...)} }

func otherwise(requests ...proto.Message) *pb.TxnRequest {
	return &pb.TxnRequest{Failure: ops(requests...)}
}

func puts(name string, count int) (requests []proto.Message) {
	for i := range count {
		requests = append(requests, put(fmt.Sprintf("%s/%03d", name, i), fmt.Sprint(i%7)))
	}
	return requests
}

func emptyStore(p *pair) {
	p.createWatcher(watchEverything(0))
	p.createWatcher(watchEverything(1))
	p.send(everything(0), everything(1), everything(2), everything(-1), remove("\x00", "\x00"), then(), &pb.LeaseLeasesRequest{})
	for _, revision := range []int64{-1, 0, 0, 1, 1} {
		p.compact(revision, false)
	}
}

func badRequests(p *pair) {
	key := []byte("missing")
	for _, request := range []proto.Message{
		&pb.RangeRequest{},
		&pb.RangeRequest{RangeEnd: noEnd},
		&pb.RangeRequest{Key: key, SortOrder: 3},
		&pb.RangeRequest{Key: key, SortTarget: 5},
		&pb.RangeRequest{Key: key, Revision: math.MaxInt64},
		&pb.RangeRequest{Key: key, Revision: -5},
		&pb.PutRequest{},
		&pb.PutRequest{Key: key, Value: key, IgnoreValue: true},
		&pb.PutRequest{Key: key, Lease: 1, IgnoreLease: true},
		&pb.PutRequest{Key: key, IgnoreValue: true},
		&pb.PutRequest{Key: key, IgnoreLease: true},
		&pb.PutRequest{Key: key, Lease: unknownLease},
		&pb.PutRequest{Key: key, Lease: unknownLease, IgnoreValue: true},
		&pb.DeleteRangeRequest{},
		&pb.DeleteRangeRequest{RangeEnd: noEnd},
	} {
		// Alone, after a write that it must undo, in the branch that does not run, and nested.
		p.send(request, then(put("undone", ""), request), otherwise(request), then(then(request)))
	}
	p.send(then(nil), otherwise(nil), &pb.TxnRequest{Compare: []*pb.Compare{{}}}, everything(0))
}

func duplicateKeys(p *pair) {
	a, b := put("twice/a", "1"), put("twice/b", "2")
	both := remove("twice/a", "twice/c")
	either := &pb.TxnRequest{Success: ops(a), Failure: ops(a)}
	p.send(
		then(a, a), otherwise(a, a), then(a, both), then(both, a), then(a, remove("twice/a", "")),
		then(a, then(a)), then(then(a), then(a)), then(then(a), otherwise(a)), then(a, then(both)), then(both, otherwise(a)),
		then(then(both), then(a)), then(either, a),
		either, then(either), then(b, remove("twice/a", "twice/b")), then(a, remove("twice/c", "twice/a")),
		then(&pb.TxnRequest{Success: ops(a), Failure: ops(both)}), then(both, both),
	)
}

func limits(p *pair) {
	comparisons := slices.Repeat([]*pb.Compare{{Key: []byte("a")}}, txnOpsMax+1)
	nested := then(put("limit/deep", ""))
	for range txnLevelsMax - 1 {
		nested = then(nested)
	}
	longKey := "limit/" + strings.Repeat("\xff", keyBytesMax-len("limit/"))
	p.createWatcher(watchEverything(0))
	p.send(
		then(puts("limit", txnOpsMax)...), then(puts("limit", txnOpsMax+1)...), otherwise(puts("limit", txnOpsMax+1)...),
		&pb.TxnRequest{Compare: comparisons[1:]}, &pb.TxnRequest{Compare: comparisons},
		then(then(puts("limit", txnOpsMax-1)...)), then(then(puts("limit", txnOpsMax)...)), nested,
		put(longKey, "long"), &pb.RangeRequest{Key: []byte(longKey)},
		put("limit/large", strings.Repeat("x", requestBytesMax-1024)),
		put("limit/large", strings.Repeat("y", requestBytesMax)),
		then(put("limit/a", strings.Repeat("y", requestBytesMax/2)), put("limit/b", strings.Repeat("y", requestBytesMax/2))),
		put("limit/large", strings.Repeat("z", 3<<20)),
		prefix("limit"), remove("limit/", "limit0"),
	)
}

// comparisons tries every target and result, and one unknown of each, around the fields of one key.
func comparisons(p *pair) {
	const lease = 5
	p.grant(lease)
	pair := &pb.PutRequest{Key: []byte("compare/a"), Value: []byte("5"), Lease: lease}
	p.send(pair, pair, put("compare/b", "6"))
	modified := p.revision - 1
	for _, interval := range [][2]string{{"compare/a", ""}, {"compare/c", ""}, {"compare/", "compare0"}, {"compare/c", "compare0"}} {
		for offset := int64(-1); offset <= 1; offset++ {
			var all []proto.Message
			for _, operand := range []*pb.Compare{
				{Target: pb.Compare_VERSION, TargetUnion: &pb.Compare_Version{Version: 2 + offset}},
				{Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{CreateRevision: modified - 1 + offset}},
				{Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: modified + offset}},
				{Target: pb.Compare_VALUE, TargetUnion: &pb.Compare_Value{Value: fmt.Append(nil, 5+offset)}},
				{Target: pb.Compare_LEASE, TargetUnion: &pb.Compare_Lease{Lease: lease + offset}},
				{Target: 5},
			} {
				for result := range pb.Compare_CompareResult(5) {
					c := proto.CloneOf(operand)
					c.Key, c.RangeEnd, c.Result = []byte(interval[0]), []byte(interval[1]), result
					all = append(all, &pb.TxnRequest{Compare: []*pb.Compare{c}})
				}
			}
			p.send(all...)
		}
	}
	// A nested comparison does not see the writes before it, but a read does.
	isNew := &pb.Compare{Key: []byte("compare/new"), Target: pb.Compare_VERSION}
	p.send(then(put("compare/new", ""), &pb.TxnRequest{Compare: []*pb.Compare{isNew}, Success: ops(prefix("compare"))}))
	p.revoke(lease)
	p.send(remove("compare/", "compare0"))
}

func sortingAndPaging(p *pair) {
	for _, key := range "dbeacbddfa" {
		p.send(put("sort/"+string(key), fmt.Sprint(key*7%5)))
	}
	for target := range pb.RangeRequest_SortTarget(5) {
		for order := range pb.RangeRequest_SortOrder(3) {
			for _, limit := range []int64{0, 2, 6} {
				r := prefix("sort")
				r.SortTarget, r.SortOrder, r.Limit, r.KeysOnly = target, order, limit, limit == 6
				p.send(r)
			}
		}
	}
	// Pages at one revision, as Kubernetes lists, while the keys change.
	p.send(then(puts("page", 100)...))
	page := prefix("page")
	page.Revision, page.Limit = p.revision, 7
	for {
		response, _ := p.send(page).(*pb.RangeResponse)
		if !response.GetMore() {
			break
		}
		last := string(response.Kvs[len(response.Kvs)-1].Key)
		page.Key = []byte(last + "\x00")
		p.send(put(last+"+", ""), remove(last+"\x00", last+"\xff"), remove("page/099", ""))
	}
	p.send(remove("page/", "page0"), remove("sort/", "sort0"))
}

func leaseEdges(p *pair) {
	// These leases may expire before they are revoked, and each server chooses the id.
	for _, ttl := range []int64{-1, 0, 1, 2, 3, ttlMax, ttlMax + 1} {
		request := &pb.LeaseGrantRequest{TTL: ttl}
		answers := p.start(request).wait()
		for side, got := range answers {
			if granted, ok := got.message.(*pb.LeaseGrantResponse); ok {
				invoke(p.servers[side].nodes[0], &pb.LeaseRevokeRequest{ID: granted.ID})
			}
		}
		p.compare(request, answers)
	}
	attach := func(key string, lease int64) *pb.PutRequest { return &pb.PutRequest{Key: []byte(key), Lease: lease} }
	keysOf := func(lease int64) proto.Message { return &pb.LeaseTimeToLiveRequest{ID: lease, Keys: true} }
	p.createWatcher(watchEverything(0))
	p.grant(1, 1, 2)
	p.send(
		attach("lease/c", 1), attach("lease/a", 1), attach("lease/b", 1), attach("lease/moved", 1), attach("lease/moved", 2),
		attach("lease/freed", 1), attach("lease/freed", 0), attach("lease/gone", 1), remove("lease/gone", ""), put("lease/gone", ""),
		&pb.PutRequest{Key: []byte("lease/b"), Value: []byte("kept"), IgnoreLease: true},
		keysOf(1), keysOf(2), keysOf(0), keysOf(unknownLease), &pb.LeaseLeasesRequest{},
	)
	p.keepAlive(1, unknownLease, 0, 2)
	p.revoke(1, 1, 0)
	p.grant(1)
	p.send(keysOf(1), prefix("lease"))
	p.revoke(1, 2)
	p.send(remove("lease/", "lease0"))
}

func watchIDs(p *pair) {
	key := []byte("watched")
	for _, id := range []int64{1, 0, 0, 1, 2, math.MaxInt64} {
		p.createWatcher(&pb.WatchCreateRequest{Key: key, WatchId: id})
	}
	// Neither gets an answer.
	p.sendToWatches(cancelRequest(77))
	p.sendToWatches(&pb.WatchRequest{})
	p.createWatcher(&pb.WatchCreateRequest{})
	p.createWatcher(&pb.WatchCreateRequest{Key: key, RangeEnd: key})
	p.createWatcher(&pb.WatchCreateRequest{Key: key, RangeEnd: []byte("a")})
	p.createWatcher(&pb.WatchCreateRequest{Key: key, StartRevision: -1})
	distant := p.createWatcher(watchEverything(math.MaxInt64))
	p.send(put("watched", "1"), put("\x00", "the key of a watcher without one"))
	p.cancelWatcher(distant)
	p.settleWatches()
	p.cancelWatcher(1)
	p.send(remove("watched", ""))
	p.createWatcher(&pb.WatchCreateRequest{Key: key, WatchId: 1, PrevKv: true})
	p.send(put("watched", "2"), remove("watched", ""))
}

func progressNotifications(p *pair) {
	p.createWatcher(&pb.WatchCreateRequest{Key: []byte("idle")})
	id := p.createWatcher(&pb.WatchCreateRequest{Key: []byte("idle"), ProgressNotify: true})
	if id == noWatchID {
		return
	}
	p.send(put("tick", ""))
	p.awaitWatches("a progress notification", nil, func(s *watchStream) bool { return s.watchers[id].notified == p.revision })
}

func fragments(p *pair) {
	start := p.revision + 1
	for i := range 5 {
		p.send(put(fmt.Sprint("large/", i), strings.Repeat(fmt.Sprint(i), 700<<10)))
	}
	p.createWatcher(watchEverything(start))
	request := watchEverything(0)
	request.Fragment = true
	id := p.createWatcher(request)
	p.send(remove("large/", "large0"))
	p.settleWatches()
	if id != noWatchID {
		reference, subject := p.watches.streams[0].watchers[id], p.watches.streams[1].watchers[id]
		if reference.fragmented != subject.fragmented {
			p.differ("whether a revision of 3.4 MiB is fragmented", reference.fragmented, subject.fragmented)
		}
	}
}

func compactionEdges(p *pair) {
	p.send(put("old/kept", "1"), put("old/changed", "1"), put("old/deleted", "1"))
	p.send(then(put("old/changed", "2"), remove("old/deleted", "")))
	at := p.revision
	p.send(put("old/kept", "2"), put("old/deleted", "2"))
	for _, revision := range []int64{math.MaxInt64, p.revision + 1, at, at, at - 1, 0, -1} {
		p.compact(revision, true)
	}
	for revision := at - 1; revision <= at+1; revision++ {
		p.send(everything(revision), then(everything(revision)), then(put("old/new", ""), everything(revision)))
		p.createWatcher(watchEverything(revision))
	}
	p.send(remove("old/", "old0"))
}

// wholeHistory replays all retained events, and reads a hundred of the revisions.
func wholeHistory(p *pair) {
	p.createWatcher(watchEverything(max(p.compacted, 1)))
	for revision := p.revision; revision >= p.compacted; revision -= (p.revision-p.compacted)/100 + 1 {
		p.send(everything(revision))
	}
	for _, lease := range leases {
		p.send(&pb.LeaseTimeToLiveRequest{ID: lease, Keys: true})
	}
	p.revoke(leases...)
	p.send(everything(0))
}

// writtenTwice sends the overlaps that etcd's check for duplicate keys lets pass: a deletion without an end, and a
// deletion in a later nested transaction.
func writtenTwice(p *pair) {
	p.createWatcher(watchEverything(0))
	p.send(put("z", "1"))
	p.send(then(remove("z", "\x00"), put("z", "2")), everything(0))
	p.send(then(put("z", "3"), remove("z", "\x00")), everything(0))
	p.send(then(then(put("z", "4")), then(remove("z", ""))), everything(0))
}
