// Random requests. Keys, values and leases come from small sets, so that requests meet each other's data.

package main

import (
	"bytes"
	"math"
	"math/rand/v2"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// No lease expires during a run.
const longTTL = 1_000_000

// keys is sorted. It has keys that are prefixes of others, the lowest and highest bytes, and lengths around 8 and 16.
var keys = func() (keys [][]byte) {
	for _, stem := range []string{"\x00", "a", "a/b", "abcdefg", "abcdefghijklmno", "k", "\xff"} {
		for _, suffix := range []string{"", "\x00", "\x00\x00", "\x01", "/", "0", "\xff", "\xff\xff"} {
			keys = append(keys, []byte(stem+suffix))
		}
	}
	slices.SortFunc(keys, bytes.Compare)
	return slices.CompactFunc(keys, bytes.Equal)
}()

var (
	leases = []int64{1, 2, 3, 255, 256, -7, math.MaxInt64, math.MinInt64}
	// As the end of an interval, this means all keys from its start on.
	noEnd = []byte{0}
)

type generator struct {
	*rand.Rand
	valueBytes          int
	revision, compacted int64
}

func (g *generator) percent(chance int) bool { return g.IntN(100) < chance }

func pick[T any](g *generator, choices ...T) T { return choices[g.IntN(len(choices))] }

func (g *generator) key() []byte {
	if g.IntN(500) == 0 {
		return nil
	}
	return pick(g, keys...)
}

// interval returns one key, a few neighbours, or with a chance of `wide` percent any interval, even an inverted one.
func (g *generator) interval(wide int) (key, end []byte) {
	switch {
	case g.percent(wide):
		return pick(g, g.key(), keys[0]), pick(g, g.key(), g.key(), noEnd)
	case g.percent(50):
		return g.key(), nil
	}
	first := 1 + g.IntN(len(keys)-1)
	return keys[first], keys[min(first+g.IntN(6), len(keys)-1)]
}

func (g *generator) value() []byte {
	if g.percent(70) {
		return []byte(pick(g, "", "\x00", "v", "v\x00", "w", "\xff"))
	}
	value := make([]byte, g.valueBytes)
	for i := range value {
		value[i] = byte(g.Uint32())
	}
	return value
}

func (g *generator) lease() int64 { return pick(g, leases...) }

// retained returns a revision that can be read, with a preference for recent ones.
func (g *generator) retained() int64 {
	span := g.revision - max(g.compacted, 1) + 1
	return g.revision - g.Int64N(pick(g, span, min(span, 30)))
}

// anyRevision returns a retained revision, or one at or beyond the edges of the history.
func (g *generator) anyRevision() int64 {
	if g.percent(80) {
		return g.retained()
	}
	return pick(g, -1, 1, g.compacted-1, g.compacted, g.compacted+1, g.revision, g.revision+1, math.MaxInt64)
}

func (g *generator) sometimes(chance int, draw func() int64) int64 {
	if g.percent(chance) {
		return draw()
	}
	return 0
}

// compaction mostly removes a small part of the history, so that a long one remains.
func (g *generator) compaction() int64 {
	if g.percent(20) {
		return g.anyRevision()
	}
	return g.compacted + 1 + g.Int64N((g.revision-g.compacted)/4+1)
}

func (g *generator) get() *pb.RangeRequest {
	r := &pb.RangeRequest{Serializable: g.percent(15), KeysOnly: g.percent(15), CountOnly: g.percent(10)}
	r.Key, r.RangeEnd = g.interval(45)
	r.Revision = g.sometimes(35, g.anyRevision)
	r.Limit = g.sometimes(40, func() int64 { return pick[int64](g, 1, 1, 2, 3, 5, 20, -1, math.MaxInt64) })
	if g.percent(40) {
		r.SortOrder, r.SortTarget = pb.RangeRequest_SortOrder(g.IntN(3)), pb.RangeRequest_SortTarget(g.IntN(5))
	}
	for _, bound := range []*int64{&r.MinModRevision, &r.MaxModRevision, &r.MinCreateRevision, &r.MaxCreateRevision} {
		*bound = g.sometimes(8, g.anyRevision)
	}
	return r
}

func (g *generator) put() *pb.PutRequest {
	r := &pb.PutRequest{Key: g.key(), PrevKv: g.percent(40), IgnoreValue: g.percent(6), IgnoreLease: g.percent(6)}
	if !r.IgnoreValue || g.percent(5) {
		r.Value = g.value()
	}
	if !r.IgnoreLease || g.percent(20) {
		r.Lease = g.sometimes(20, g.lease)
	}
	return r
}

func (g *generator) deleteRange() *pb.DeleteRangeRequest {
	r := &pb.DeleteRangeRequest{PrevKv: g.percent(50)}
	r.Key, r.RangeEnd = g.interval(3)
	return r
}

func (g *generator) comparison() *pb.Compare {
	c := &pb.Compare{Result: pb.Compare_CompareResult(g.IntN(4)), Target: pb.Compare_CompareTarget(g.IntN(5))}
	c.Key, c.RangeEnd = g.interval(5)
	// Rarely, the operand is missing or belongs to another target.
	operand := c.Target
	if g.percent(4) {
		operand = pb.Compare_CompareTarget(g.IntN(6))
	}
	switch operand {
	case pb.Compare_VERSION:
		c.TargetUnion = &pb.Compare_Version{Version: g.Int64N(6) - 1}
	case pb.Compare_CREATE:
		c.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: g.sometimes(70, g.anyRevision)}
	case pb.Compare_MOD:
		c.TargetUnion = &pb.Compare_ModRevision{ModRevision: g.sometimes(70, g.anyRevision)}
	case pb.Compare_VALUE:
		c.TargetUnion = &pb.Compare_Value{Value: g.value()}
	case pb.Compare_LEASE:
		c.TargetUnion = &pb.Compare_Lease{Lease: g.sometimes(60, g.lease)}
	}
	return c
}

// txnBuilder keeps a transaction from writing a key twice, or else makes sure that etcd refuses it. etcd misses some
// overlaps of a put and a deletion, and crashes if such a put has ignore_value. A script covers the harmless ones.
type txnBuilder struct {
	*generator
	readOnly, mayOverlap bool
	puts                 [][]byte
	deletions            []*pb.DeleteRangeRequest
}

func (g *generator) txn() *pb.TxnRequest {
	builder := txnBuilder{generator: g, readOnly: g.percent(12), mayOverlap: g.percent(15)}
	return builder.level(0)
}

func (b *txnBuilder) level(depth int) *pb.TxnRequest {
	r := &pb.TxnRequest{}
	for range pick(b.generator, 0, 1, 1, 1, 2, 3) {
		r.Compare = append(r.Compare, b.comparison())
	}
	for _, branch := range []*[]*pb.RequestOp{&r.Success, &r.Failure} {
		for range b.IntN(6 - depth) {
			*branch = append(*branch, op(b.operation(depth)))
		}
	}
	return r
}

func (b *txnBuilder) operation(depth int) proto.Message {
	switch n := b.IntN(100); {
	case n < 15 && depth < 3:
		return b.level(depth + 1)
	case n < 50 || b.readOnly:
	case n < 90:
		r := b.put()
		deleted := slices.ContainsFunc(b.deletions, func(d *pb.DeleteRangeRequest) bool { return deletes(d, r.Key) })
		if b.mayOverlap || !deleted && !slices.ContainsFunc(b.puts, func(key []byte) bool { return bytes.Equal(key, r.Key) }) {
			b.puts = append(b.puts, r.Key)
			return r
		}
	default:
		r := b.deleteRange()
		allowed := !slices.ContainsFunc(b.puts, func(key []byte) bool { return deletes(r, key) })
		if b.mayOverlap {
			allowed = depth == 0 && !bytes.Equal(r.RangeEnd, noEnd)
		}
		if allowed {
			b.deletions = append(b.deletions, r)
			return r
		}
	}
	return b.get()
}

func deletes(r *pb.DeleteRangeRequest, key []byte) bool {
	if len(r.RangeEnd) == 0 {
		return bytes.Equal(key, r.Key)
	}
	return bytes.Compare(key, r.Key) >= 0 && (bytes.Equal(r.RangeEnd, noEnd) || bytes.Compare(key, r.RangeEnd) < 0)
}

// op wraps a request as an operation of a transaction. nil gives an operation without a request.
func op(request proto.Message) *pb.RequestOp {
	switch r := request.(type) {
	case *pb.RangeRequest:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
	case *pb.PutRequest:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
	case *pb.DeleteRangeRequest:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}}
	case *pb.TxnRequest:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}}
	}
	return &pb.RequestOp{}
}

func (g *generator) leaseRequest() proto.Message {
	switch n := g.IntN(100); {
	case n < 50:
		return &pb.LeaseGrantRequest{ID: g.lease(), TTL: longTTL + g.Int64N(100)}
	case n < 60:
		return &pb.LeaseRevokeRequest{ID: g.lease()}
	case n < 92:
		return &pb.LeaseTimeToLiveRequest{ID: g.lease(), Keys: g.percent(80)}
	}
	return &pb.LeaseLeasesRequest{}
}

func (g *generator) watch() *pb.WatchCreateRequest {
	r := &pb.WatchCreateRequest{PrevKv: g.percent(50), Fragment: g.percent(25), ProgressNotify: g.percent(25)}
	r.Key, r.RangeEnd = g.interval(50)
	r.WatchId = g.sometimes(30, func() int64 { return 1 + g.Int64N(12) })
	switch n := g.IntN(100); {
	case n < 30:
	case n < 60:
		r.StartRevision = g.retained()
	case n < 75:
		r.StartRevision = g.revision + 1 + g.Int64N(8)
	default:
		r.StartRevision = pick(g, -1, 1, g.compacted-1, g.compacted, g.compacted, g.compacted+1, g.revision)
	}
	for range pick(g, 0, 0, 0, 1, 1, 2) {
		// Filter 2 does not exist, and has no effect.
		r.Filters = append(r.Filters, pb.WatchCreateRequest_FilterType(g.IntN(3)))
	}
	return r
}
