// The Lock and Election services in the differential test.

package main

import (
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	electionpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lockpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/protobuf/proto"
)

// The waiter's key sorts before the holder's, so that only their revisions put them in order.
const (
	holderLease  = 0xbeef
	waiterLease  = 0xabc
	unknownLease = 0xdead
)

func queueKey(name string, lease int64) []byte { return fmt.Appendf(nil, "%s/%x", name, lease) }

func (p *pair) grant(leases ...int64) {
	for _, lease := range leases {
		p.send(&pb.LeaseGrantRequest{ID: lease, TTL: longTTL})
	}
}

func (p *pair) revoke(leases ...int64) {
	for _, lease := range leases {
		p.send(&pb.LeaseRevokeRequest{ID: lease})
	}
}

// enqueue starts a call that must block, and returns when both servers have its key.
func (p *pair) enqueue(request proto.Message, key []byte) pending {
	call := p.start(request)
	for side, server := range p.servers {
		for deadline := time.Now().Add(patience); ; time.Sleep(pollInterval) {
			found, _ := invoke(server.nodes[0], &pb.RangeRequest{Key: key}).message.(*pb.RangeResponse)
			if len(call[side]) > 0 {
				p.stopf("%s answered %s while another lease held the name: %v", sideNames[side], show(request), <-call[side])
			}
			if found.GetCount() == 1 {
				break
			}
			if time.Now().After(deadline) {
				p.stopf("%s did not create %q", sideNames[side], key)
			}
		}
	}
	return call
}

// contendForLock passes a lock to a waiter, by unlocking it or by revoking the holder's lease.
func (p *pair) contendForLock(revoke bool) {
	const name = "lock"
	p.grant(holderLease, waiterLease)
	first := &lockpb.LockRequest{Name: []byte(name), Lease: holderLease}
	second := &lockpb.LockRequest{Name: []byte(name), Lease: waiterLease}
	p.send(first, first)
	waiting := p.enqueue(second, queueKey(name, waiterLease))
	p.send(prefix(name))
	if revoke {
		p.revoke(holderLease)
	} else {
		p.send(&lockpb.UnlockRequest{Key: queueKey(name, holderLease)})
	}
	p.compare(second, waiting.wait())
	p.send(prefix(name))
	p.revoke(holderLease, waiterLease)
}

// contendForElection passes the lead to a waiter under an observer, by resigning or by revoking the leader's lease.
func (p *pair) contendForElection(revoke bool) {
	const name = "election"
	who := &electionpb.LeaderRequest{Name: []byte(name)}
	campaign := func(lease int64, value string) *electionpb.CampaignRequest {
		return &electionpb.CampaignRequest{Name: []byte(name), Lease: lease, Value: []byte(value)}
	}
	p.grant(holderLease, waiterLease)
	won, _ := p.send(who, campaign(holderLease, "first")).(*electionpb.CampaignResponse)
	observe, observed, end := p.exchange(observeMethod)
	defer end()
	observe(who)
	observed(&electionpb.LeaderResponse{})
	p.send(&electionpb.ProclaimRequest{Leader: won.GetLeader(), Value: []byte("second")})
	observed(&electionpb.LeaderResponse{})
	// A repeated campaign changes the value only if it is new.
	p.send(campaign(holderLease, "second"), campaign(holderLease, "third"))
	observed(&electionpb.LeaderResponse{})
	waiting := p.enqueue(campaign(waiterLease, "next"), queueKey(name, waiterLease))
	p.send(who)
	resign := &electionpb.ResignRequest{Leader: won.GetLeader()}
	if revoke {
		p.revoke(holderLease)
	} else {
		p.send(resign)
	}
	p.compare(campaign(waiterLease, "next"), waiting.wait())
	observed(&electionpb.LeaderResponse{})
	p.send(who, &electionpb.ProclaimRequest{Leader: won.GetLeader(), Value: []byte("late")}, resign, prefix(name))
	p.revoke(holderLease, waiterLease)
}

func recipesWithBadInput(p *pair) {
	name := []byte("bad")
	p.grant(holderLease, waiterLease)
	p.send(
		&lockpb.LockRequest{Name: name, Lease: unknownLease},
		&lockpb.LockRequest{Lease: holderLease},
		&lockpb.UnlockRequest{},
		&lockpb.UnlockRequest{Key: name},
		&electionpb.CampaignRequest{Name: name, Lease: unknownLease},
		&electionpb.ProclaimRequest{},
		&electionpb.ResignRequest{},
		&electionpb.ProclaimRequest{Leader: &electionpb.LeaderKey{Name: name, Key: name, Rev: 1, Lease: holderLease}},
		&electionpb.LeaderRequest{Name: name},
		&lockpb.LockRequest{Name: name, Lease: holderLease},
	)
	// A waiter that has lost its lease does not get the lock.
	second := &lockpb.LockRequest{Name: name, Lease: waiterLease}
	waiting := p.enqueue(second, queueKey("bad", waiterLease))
	p.revoke(waiterLease, holderLease)
	p.compare(second, waiting.wait())
}

// lockWithoutLease makes each server grant a lease of its own choice. The history then differs, so it is compacted.
func lockWithoutLease(p *pair) {
	var outcomes [2]string
	for side, server := range p.servers {
		node := server.nodes[0]
		got := invoke(node, &lockpb.LockRequest{Name: []byte("own")})
		lock, _ := got.message.(*lockpb.LockResponse)
		var lease int64
		if _, err := fmt.Sscanf(string(lock.GetKey()), "own/%x", &lease); err != nil {
			outcomes[side] = got.String()
			continue
		}
		life, _ := invoke(node, &pb.LeaseTimeToLiveRequest{ID: lease, Keys: true}).message.(*pb.LeaseTimeToLiveResponse)
		revoked := invoke(node, &pb.LeaseRevokeRequest{ID: lease})
		outcomes[side] = fmt.Sprintf("locked at %d with a lease of %d s and %d keys, revoked at %d",
			revisionOf(lock), life.GetGrantedTTL(), len(life.GetKeys()), revisionOf(revoked.message))
	}
	if outcomes[0] != outcomes[1] {
		p.differ("a lock without a lease", outcomes[0], outcomes[1])
	}
	p.send(put("tick", ""))
	p.compact(p.revision, true)
}
