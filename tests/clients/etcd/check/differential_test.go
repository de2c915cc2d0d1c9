package main

import (
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// page makes a response from keys of one letter, each followed by its version.
func page(count int64, more bool, pairs string) answer {
	response := &pb.RangeResponse{Count: count, More: more}
	for i := 0; i < len(pairs); i += 2 {
		response.Kvs = append(response.Kvs, &mvccpb.KeyValue{Key: []byte{pairs[i]}, Version: int64(pairs[i+1])})
	}
	return answer{message: response}
}

func TestNormalisingKeepsRealDifferences(t *testing.T) {
	byVersion := &pb.RangeRequest{SortTarget: pb.RangeRequest_VERSION}
	header := func(member uint64, revision int64) answer {
		return answer{message: &pb.PutResponse{Header: &pb.ResponseHeader{MemberId: member, Revision: revision}}}
	}
	leased := func(lease int64) answer {
		return answer{message: &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{{Lease: lease}}}}
	}
	left := func(ttl int64) answer { return answer{message: &pb.LeaseTimeToLiveResponse{GrantedTTL: 100, TTL: ttl}} }
	failure := func(code codes.Code, text string) answer { return answer{err: status.New(code, text)} }
	for name, c := range map[string]struct {
		request proto.Message
		a, b    answer
		equal   bool
	}{
		"member":             {nil, header(1, 5), header(2, 5), true},
		"revision":           {nil, header(1, 5), header(1, 6), false},
		"error code":         {nil, failure(codes.NotFound, "a"), failure(codes.Unknown, "a"), false},
		"error text":         {nil, failure(codes.OutOfRange, "a"), failure(codes.OutOfRange, "b"), false},
		"ties":               {byVersion, page(20, false, "a1b1c2"), page(20, false, "b1a1c2"), true},
		"ties of few keys":   {byVersion, page(3, false, "a1b1c2"), page(3, false, "b1a1c2"), false},
		"order":              {byVersion, page(20, false, "a1c2"), page(20, false, "c2a1"), false},
		"ties at a limit":    {byVersion, page(20, true, "a1b2"), page(20, true, "a1c2"), true},
		"key before a limit": {byVersion, page(20, true, "a1b2"), page(20, true, "c1b2"), false},
		"last key":           {byVersion, page(20, false, "a1b2"), page(20, false, "a1c2"), false},
		"lease of keys_only": {&pb.RangeRequest{KeysOnly: true}, leased(0), leased(1), true},
		"lease":              {&pb.RangeRequest{}, leased(0), leased(1), false},
		"elapsed time":       {nil, left(99), left(95), true},
		"too little time":    {nil, left(99), left(50), false},
		"too much time":      {nil, left(99), left(101), false},
	} {
		if normalise(c.request, c.a, 10*time.Second).equal(normalise(c.request, c.b, 10*time.Second)) != c.equal {
			t.Errorf("%s: equal must be %t for %v and %v", name, c.equal, c.a, c.b)
		}
	}
}

func events(revisions ...int64) (events []*mvccpb.Event) {
	for _, revision := range revisions {
		events = append(events, &mvccpb.Event{Kv: &mvccpb.KeyValue{ModRevision: revision}})
	}
	return events
}

func TestEventsDiffer(t *testing.T) {
	for want, other := range map[int][]*mvccpb.Event{-1: events(2, 3), 0: events(3), 1: events(2), 2: events(2, 3, 3)} {
		if at, _ := firstDifference([2][]*mvccpb.Event{events(2, 3), other}); at != want {
			t.Errorf("%v differs at %d, want %d", other, at, want)
		}
	}
}

func TestRulesOfBatches(t *testing.T) {
	response := func(header int64, fragment bool, revisions ...int64) *pb.WatchResponse {
		return &pb.WatchResponse{Header: &pb.ResponseHeader{Revision: header}, Fragment: fragment, Events: events(revisions...)}
	}
	plain, all := &pb.WatchCreateRequest{}, &pb.WatchCreateRequest{Fragment: true, ProgressNotify: true}
	for name, c := range map[string]struct {
		create      *pb.WatchCreateRequest
		first, last *pb.WatchResponse
		valid       bool
	}{
		"two batches":           {plain, response(3, false, 2, 3, 3), response(9, false, 5), true},
		"fragments":             {all, response(3, true, 3), response(3, false, 3), true},
		"divided revision":      {all, response(3, false, 3), response(3, false, 3), false},
		"unrequested fragment":  {plain, response(2, false, 2), response(3, true, 3), false},
		"unrequested progress":  {plain, response(2, false, 2), response(3, false), false},
		"early progress":        {all, response(3, false), response(3, false, 3), false},
		"progress in fragments": {all, response(3, true, 3), response(2, false), false},
		"old header":            {plain, response(2, false, 2), response(2, false, 3), false},
	} {
		w := &watcher{create: c.create}
		if err := w.accept(c.first); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if err := w.accept(c.last); (err == nil) != c.valid {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
