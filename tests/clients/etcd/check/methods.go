// The unary methods of the API, by the type of their request.

package main

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	electionpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lockpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/protobuf/proto"
)

const observeMethod = electionpb.Election_Observe_FullMethodName

// methodOf returns the method that takes a request, and an empty response.
func methodOf(request proto.Message) (string, proto.Message) {
	switch request.(type) {
	case *pb.RangeRequest:
		return pb.KV_Range_FullMethodName, &pb.RangeResponse{}
	case *pb.PutRequest:
		return pb.KV_Put_FullMethodName, &pb.PutResponse{}
	case *pb.DeleteRangeRequest:
		return pb.KV_DeleteRange_FullMethodName, &pb.DeleteRangeResponse{}
	case *pb.TxnRequest:
		return pb.KV_Txn_FullMethodName, &pb.TxnResponse{}
	case *pb.CompactionRequest:
		return pb.KV_Compact_FullMethodName, &pb.CompactionResponse{}
	case *pb.LeaseGrantRequest:
		return pb.Lease_LeaseGrant_FullMethodName, &pb.LeaseGrantResponse{}
	case *pb.LeaseRevokeRequest:
		return pb.Lease_LeaseRevoke_FullMethodName, &pb.LeaseRevokeResponse{}
	case *pb.LeaseTimeToLiveRequest:
		return pb.Lease_LeaseTimeToLive_FullMethodName, &pb.LeaseTimeToLiveResponse{}
	case *pb.LeaseLeasesRequest:
		return pb.Lease_LeaseLeases_FullMethodName, &pb.LeaseLeasesResponse{}
	case *lockpb.LockRequest:
		return lockpb.Lock_Lock_FullMethodName, &lockpb.LockResponse{}
	case *lockpb.UnlockRequest:
		return lockpb.Lock_Unlock_FullMethodName, &lockpb.UnlockResponse{}
	case *electionpb.CampaignRequest:
		return electionpb.Election_Campaign_FullMethodName, &electionpb.CampaignResponse{}
	case *electionpb.ProclaimRequest:
		return electionpb.Election_Proclaim_FullMethodName, &electionpb.ProclaimResponse{}
	case *electionpb.LeaderRequest:
		return electionpb.Election_Leader_FullMethodName, &electionpb.LeaderResponse{}
	case *electionpb.ResignRequest:
		return electionpb.Election_Resign_FullMethodName, &electionpb.ResignResponse{}
	}
	panic("no unary method takes " + nameOf(request))
}
