// Everything that may differ between two servers. Each function removes one difference, and nothing else does.

package main

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// Go sorts up to this many elements by insertion, which leaves etcd's ties in key order, as Cribwork's always are.
const stableSortMax = 12

// normalise changes an answer in place. `elapsed` is the age of the run.
func normalise(request proto.Message, got answer, elapsed time.Duration) answer {
	if got.err != nil {
		return answer{err: ignoreWordingOfMessageLimit(got.err)}
	}
	ignoreIdentity(got.message)
	switch response := got.message.(type) {
	case *pb.RangeResponse:
		normaliseRange(request.(*pb.RangeRequest), response)
	case *pb.TxnResponse:
		normaliseTxn(request.(*pb.TxnRequest), response)
	case *pb.LeaseGrantResponse:
		ignoreChosenLeaseID(request.(*pb.LeaseGrantRequest), response)
	case *pb.LeaseTimeToLiveResponse:
		ignoreElapsedTime(response, elapsed)
		ignoreOrderOfLeaseKeys(response)
	case *pb.LeaseLeasesResponse:
		ignoreOrderOfLeases(response)
	}
	return got
}

func normaliseRange(request *pb.RangeRequest, response *pb.RangeResponse) {
	ignoreLeaseOfKeysOnly(request, response)
	ignoreOrderOfTies(request, response)
}

func normaliseTxn(request *pb.TxnRequest, response *pb.TxnResponse) {
	operations := request.GetFailure()
	if response.Succeeded {
		operations = request.GetSuccess()
	}
	for i, result := range response.Responses[:min(len(operations), len(response.Responses))] {
		switch result := result.Response.(type) {
		case *pb.ResponseOp_ResponseRange:
			ignoreIdentity(result.ResponseRange)
			normaliseRange(operations[i].GetRequestRange(), result.ResponseRange)
		case *pb.ResponseOp_ResponsePut:
			ignoreIdentity(result.ResponsePut)
		case *pb.ResponseOp_ResponseDeleteRange:
			ignoreIdentity(result.ResponseDeleteRange)
		case *pb.ResponseOp_ResponseTxn:
			ignoreIdentity(result.ResponseTxn)
			normaliseTxn(operations[i].GetRequestTxn(), result.ResponseTxn)
		}
	}
}

// Unspecified: the ids of the cluster and the member, and the term.
func ignoreIdentity(response proto.Message) {
	if header := response.(interface{ GetHeader() *pb.ResponseHeader }).GetHeader(); header != nil {
		header.ClusterId, header.MemberId, header.RaftTerm = 0, 0, 0
	}
}

// Unspecified: the id that a server chooses for a lease. It must be positive.
func ignoreChosenLeaseID(request *pb.LeaseGrantRequest, response *pb.LeaseGrantResponse) {
	if request.ID == 0 && response.ID > 0 {
		response.ID = 1
	}
}

// Unspecified: the time that a lease has left, as long as it has lost no more than the run has lasted.
func ignoreElapsedTime(response *pb.LeaseTimeToLiveResponse, elapsed time.Duration) {
	if lost := response.GrantedTTL - response.TTL; response.TTL > 0 && lost >= 0 && lost <= int64(elapsed.Seconds())+2 {
		response.TTL = response.GrantedTTL
	}
}

// Unspecified: the order of a lease's keys.
func ignoreOrderOfLeaseKeys(response *pb.LeaseTimeToLiveResponse) {
	slices.SortFunc(response.Keys, bytes.Compare)
}

// Unspecified: the order of the list of leases.
func ignoreOrderOfLeases(response *pb.LeaseLeasesResponse) {
	slices.SortFunc(response.Leases, func(a, b *pb.LeaseStatus) int { return cmp.Compare(a.ID, b.ID) })
}

// Unspecified: the order of pairs that a sort finds equal, and so which of them a limit cuts off.
func ignoreOrderOfTies(request *pb.RangeRequest, response *pb.RangeResponse) {
	if request.GetSortTarget() == pb.RangeRequest_KEY || response.Count <= stableSortMax {
		return
	}
	for rest := response.Kvs; len(rest) > 0; {
		field, length := sortField(request, rest[0]), 1
		for length < len(rest) && proto.Equal(field, sortField(request, rest[length])) {
			length++
		}
		ties := rest[:length]
		rest = rest[length:]
		slices.SortFunc(ties, func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Key, b.Key) })
		if response.More && len(rest) == 0 {
			for i := range ties {
				ties[i] = field
			}
		}
	}
}

// sortField returns a pair with only the field that the request sorts by.
func sortField(request *pb.RangeRequest, pair *mvccpb.KeyValue) *mvccpb.KeyValue {
	switch request.SortTarget {
	case pb.RangeRequest_VERSION:
		return &mvccpb.KeyValue{Version: pair.Version}
	case pb.RangeRequest_CREATE:
		return &mvccpb.KeyValue{CreateRevision: pair.CreateRevision}
	case pb.RangeRequest_MOD:
		return &mvccpb.KeyValue{ModRevision: pair.ModRevision}
	default:
		return &mvccpb.KeyValue{Value: pair.Value}
	}
}

// Unspecified: how the server's gRPC library refuses a message over its limit.
func ignoreWordingOfMessageLimit(err *status.Status) *status.Status {
	if err.Code() == codes.ResourceExhausted && strings.Contains(err.Message(), "received message larger than max") ||
		err.Code() == codes.OutOfRange && strings.Contains(err.Message(), "message length too large") {
		return status.New(codes.ResourceExhausted, "the message is too large")
	}
	return err
}

// Unspecified: how events are batched into responses. watcher.accept checks the rules that batches must follow.
func ignoreBatching(events []*mvccpb.Event, response *pb.WatchResponse) []*mvccpb.Event {
	return append(events, response.Events...)
}

// Unspecified: the revision in the answer to a watch request, which may be that of a lagging node. Clients need it
// only for a watcher that starts at the current revision.
func ignoreRevisionOfWatchAnswer(request *pb.WatchRequest, response *pb.WatchResponse) {
	ignoreIdentity(response)
	fromNow := response.Created && !response.Canceled && request.GetCreateRequest().GetStartRevision() == 0
	if !fromNow && response.Header != nil {
		response.Header.Revision = 0
	}
}

// Unspecified: whether a request to cancel a watcher that a compaction has ended gets an answer.
func ignoreSecondCancellation(w *watcher, response *pb.WatchResponse) bool {
	return w.compacted && response.Canceled && response.CompactRevision == 0
}

// Documented: with keys_only, Cribwork keeps the lease as etcd 3.6 does. etcd 3.7 drops it unless it sorts by value.
func ignoreLeaseOfKeysOnly(request *pb.RangeRequest, response *pb.RangeResponse) {
	if request.GetKeysOnly() && request.SortTarget != pb.RangeRequest_VALUE {
		for _, pair := range response.Kvs {
			pair.Lease = 0
		}
	}
}

// A fault of etcd 3.7: watchers share events, so one may get the previous pair that another has asked for.
func ignoreUnrequestedPrevious(create *pb.WatchCreateRequest, event *mvccpb.Event, isEtcd bool) {
	if isEtcd && !create.PrevKv {
		event.PrevKv = nil
	}
}
