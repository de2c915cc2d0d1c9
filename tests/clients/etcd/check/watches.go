// Watches in the differential test: the same requests go to one stream of each server.

package main

import (
	"context"
	"fmt"
	"maps"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// A stream is replaced by one to another node when it has this many watchers.
const watchersMax = 10

var progressRequest = &pb.WatchRequest{
	RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}},
}

func cancelRequest(id int64) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}}
}

type watchPair struct {
	streams [2]*watchStream
	end     context.CancelFunc
	// The watchers that both servers have, by id.
	live map[int64]*pb.WatchCreateRequest
}

func (p *pair) randomWatchOperation() {
	var live []int64
	if p.watches != nil {
		live = slices.Sorted(maps.Keys(p.watches.live))
	}
	switch n := p.IntN(100); {
	case len(live) >= watchersMax:
		p.closeWatches()
	case n < 80 || len(live) == 0:
		p.createWatcher(p.watch())
	case n < 92:
		p.settleWatches()
		p.cancelWatcher(pick(p.generator, live...))
	default:
		p.settleWatches()
	}
}

func (p *pair) sendToWatches(request *pb.WatchRequest) {
	if p.watches == nil {
		ctx, end := context.WithCancel(context.Background())
		p.watches = &watchPair{end: end, live: map[int64]*pb.WatchCreateRequest{}}
		for side, stream := range p.open(ctx, pb.Watch_Watch_FullMethodName) {
			p.watches.streams[side] = newWatchStream(stream)
		}
	}
	for _, stream := range p.watches.streams {
		if create := request.GetCreateRequest(); create != nil {
			stream.creating = &watcher{create: create, createdAt: p.revision}
		}
		stream.send(request)
	}
}

// awaitWatches receives from both streams until each fulfils a condition.
func (p *pair) awaitWatches(what string, poll *pb.WatchRequest, done func(*watchStream) bool) {
	for side, stream := range p.watches.streams {
		if err := stream.receiveUntil(func() bool { return done(stream) }, poll); err != nil {
			p.stopf("waiting for %s from %s: %w", what, sideNames[side], err)
		}
	}
}

// nextWatchAnswer compares the next creation or cancellation. If they differ, it drops the streams and returns nil.
func (p *pair) nextWatchAnswer(request *pb.WatchRequest) *pb.WatchResponse {
	p.awaitWatches("the answer to "+show(request), nil, func(s *watchStream) bool { return len(s.answers) > 0 })
	var answers [2]*pb.WatchResponse
	for side, stream := range p.watches.streams {
		answers[side], stream.answers = stream.answers[0], stream.answers[1:]
		ignoreRevisionOfWatchAnswer(request, answers[side])
	}
	first := answers[0]
	p.outcomes[fmt.Sprintf("WatchRequest: created %t, canceled %t, compacted %t %s",
		first.Created, first.Canceled, first.CompactRevision != 0, first.CancelReason)]++
	if !proto.Equal(first, answers[1]) {
		p.dropWatches()
		p.differ("WatchRequest"+show(request), show(first), show(answers[1]))
		return nil
	}
	return first
}

// createWatcher returns the id of the new watcher, or noWatchID if it was refused or has ended.
func (p *pair) createWatcher(create *pb.WatchCreateRequest) int64 {
	request := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
	p.sendToWatches(request)
	created := p.nextWatchAnswer(request)
	if created == nil || created.Canceled {
		return noWatchID
	}
	if create.StartRevision > 0 && create.StartRevision < p.compacted {
		if p.nextWatchAnswer(request) != nil {
			// As clientv3 does. etcd answers no progress request until then.
			p.sendToWatches(cancelRequest(created.WatchId))
		}
		return noWatchID
	}
	p.watches.live[created.WatchId] = create
	return created.WatchId
}

// cancelWatcher ends a watcher that has no events on their way.
func (p *pair) cancelWatcher(id int64) {
	if p.watches == nil || p.watches.live[id] == nil {
		return
	}
	p.sendToWatches(cancelRequest(id))
	if p.nextWatchAnswer(cancelRequest(id)) != nil {
		p.compareEvents(id)
		delete(p.watches.live, id)
		for _, stream := range p.watches.streams {
			stream.watchers[id].canceled = true
		}
	}
}

// settleWatches waits for all events so far, and compares them. Answers to progress requests tell when they have
// arrived, so an answer that overtakes an event shows as a difference.
func (p *pair) settleWatches() {
	if p.watches == nil || len(p.watches.live) == 0 {
		return
	}
	// A new revision tells a new answer from an old one. No answer comes while a watcher starts in the future.
	target := p.revision + 1
	for _, create := range p.watches.live {
		target = max(target, create.StartRevision)
	}
	for p.revision < target {
		if p.send(put("tick", "")) == nil {
			p.stopf("the reference refused a put")
		}
	}
	p.sendToWatches(progressRequest)
	p.awaitWatches("progress", progressRequest, func(s *watchStream) bool { return s.progress >= p.revision })
	progress := [2]int64{p.watches.streams[0].progress, p.watches.streams[1].progress}
	if progress[0] != progress[1] {
		p.differ("the answer to a progress request", progress[0], progress[1])
	}
	for _, id := range slices.Sorted(maps.Keys(p.watches.live)) {
		p.compareEvents(id)
	}
}

func (p *pair) compareEvents(id int64) {
	create := p.watches.live[id]
	var events [2][]*mvccpb.Event
	for side, stream := range p.watches.streams {
		events[side], stream.watchers[id].events = stream.watchers[id].events, nil
		for _, event := range events[side] {
			ignoreUnrequestedPrevious(create, event, p.servers[side].isEtcd)
		}
	}
	p.events += len(events[0])
	if at, shown := firstDifference(events); at >= 0 {
		p.differ(fmt.Sprintf("event %d of watcher %s", at, show(create)), shown[0], shown[1])
	}
}

// firstDifference returns the first position at which two lists differ, or -1, and what they have there.
func firstDifference(events [2][]*mvccpb.Event) (int, [2]string) {
	at := 0
	for at < min(len(events[0]), len(events[1])) && proto.Equal(events[0][at], events[1][at]) {
		at++
	}
	shown := [2]string{"none", "none"}
	if at == max(len(events[0]), len(events[1])) {
		return -1, shown
	}
	for side := range events {
		if at < len(events[side]) {
			shown[side] = show(events[side][at])
		}
	}
	return at, shown
}

func (p *pair) closeWatches() {
	p.settleWatches()
	if p.watches == nil {
		return
	}
	for side, stream := range p.watches.streams {
		if len(stream.answers) > 0 {
			p.stopf("%s sent an answer without a request: %s", sideNames[side], show(stream.answers[0]))
		}
	}
	p.dropWatches()
}

func (p *pair) dropWatches() {
	p.watches.end()
	for _, stream := range p.watches.streams {
		for range stream.responses {
		}
	}
	p.watches = nil
}
