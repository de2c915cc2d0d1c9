package cribwork

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/emptypb"

	pb "cribwork.invalid/cribwork.git/clients/go/proto/coordinatorpb"
)

const (
	// A node takes 1,024 calls on a connection. A proxy may take fewer, and the pool then lowers its own limit.
	pollsPerLinkMax = 500
	// A connection with polls is probed so often. gRPC's own pings are at least 10 s apart, and a proxy answers them.
	keepalivePeriod = 2 * time.Second
	// After a probe has failed, those of its endpoint get the longest time for a while. The node may only be overloaded,
	// and each connection that is given up adds hundreds of new polls to its load.
	leniencyPeriod = time.Minute
)

// waitEndpoint has the connections on which an endpoint gets polls. They carry no other calls, so that waiters delay
// none, and their failures do not count against the endpoint's other connection. The pool's mutex guards it.
type waitEndpoint struct {
	// links has those that take new polls.
	links        []*waitLink
	avoidedUntil time.Time
	// probeFailedAt is when a probe last failed.
	probeFailedAt time.Time
}

// waitLink is a connection for polls. A silent poll says nothing about its node, so probes decide whether that is alive.
type waitLink struct {
	*connection
	pool     *pool
	endpoint *endpoint
	// life ends when the connection is given up, and with it all its polls.
	life context.Context
	end  context.CancelCauseFunc

	polls            int
	openedAt, usedAt time.Time
}

// acquireForPoll returns a link with room for a poll. last is the endpoint of the waiter's last poll, or nil.
func (p *pool) acquireForPoll(last *endpoint) (*waitLink, *Error) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if err := p.checkOpen(); err != nil {
		return nil, err
	}
	now := time.Now()
	e := p.chooseForPoll(last, now)
	at := slices.IndexFunc(e.waits.links, func(l *waitLink) bool { return l.polls < p.pollsMax })
	if at < 0 {
		opened, err := p.dialer.dial(e.address)
		if err != nil {
			return nil, err
		}
		l := &waitLink{connection: opened, pool: p, endpoint: e, openedAt: now}
		l.life, l.end = context.WithCancelCause(p.life)
		go l.keepAlive()
		at, e.waits.links = len(e.waits.links), append(e.waits.links, l)
	}
	e.waits.links[at].polls++
	return e.waits.links[at], nil
}

// chooseForPoll returns the next endpoint that is not avoided, or else just the next. New waiters take turns, and each
// then goes round by itself, so that its repeats reach every endpoint.
func (p *pool) chooseForPoll(last *endpoint, now time.Time) *endpoint {
	p.waitTurn = (p.waitTurn + 1) % len(p.endpoints)
	next := p.waitTurn
	for i := range p.endpoints {
		if last == &p.endpoints[i] {
			next = i + 1
		}
	}
	for i := range p.endpoints {
		e := &p.endpoints[(next+i)%len(p.endpoints)]
		if !e.isAvoided(now) && !e.isDoubted() && !now.Before(e.waits.avoidedUntil) {
			return e
		}
	}
	return &p.endpoints[next%len(p.endpoints)]
}

// poll sends one Wait, and releases the link.
func (l *waitLink) poll(ctx context.Context, request *pb.WaitRequest, timeout time.Duration) (*pb.WaitResponse, *Error) {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	defer context.AfterFunc(l.life, cancel)()
	response := new(pb.WaitResponse)
	var trailer metadata.MD
	var failure *Error
	if err := l.Invoke(limited, methodWait, request, response, grpc.Trailer(&trailer)); err != nil {
		failure = l.failure(err, trailer)
		if cause, isGivenUp := context.Cause(l.life).(*Error); isGivenUp {
			failure = cause
		}
	}
	l.pool.mutex.Lock()
	defer l.pool.mutex.Unlock()
	l.polls--
	l.usedAt = time.Now()
	if failure != nil && failure.blamesNode() && !hasEnded(ctx) {
		l.avoid(avoidMin)
		// Only a new connection can reach another node behind a balancer. But many waiters must not each make one.
		if l.usedAt.Sub(l.openedAt) > busyMin {
			l.retire()
		}
	}
	return response, failure
}

// avoid needs the mutex.
func (l *waitLink) avoid(length time.Duration) {
	if until := time.Now().Add(length); until.After(l.endpoint.waits.avoidedUntil) {
		l.endpoint.waits.avoidedUntil = until
	}
}

// retire keeps new polls from the link. It needs the mutex.
func (l *waitLink) retire() {
	l.endpoint.waits.links = slices.DeleteFunc(l.endpoint.waits.links, func(other *waitLink) bool { return other == l })
}

// keepAlive probes the node while the link has polls. It closes the link once a probe fails, or it is no longer used.
func (l *waitLink) keepAlive() {
	defer l.Close()
	for ticks := time.Tick(keepalivePeriod); ; {
		select {
		case <-l.life.Done():
			return
		case <-ticks:
			if timeout, needsProbe := l.review(); needsProbe {
				l.probe(timeout)
			}
		}
	}
}

// review ends the link if it is no longer used. Otherwise it says whether to probe it, and for how long.
func (l *waitLink) review() (timeout time.Duration, needsProbe bool) {
	l.pool.mutex.Lock()
	defer l.pool.mutex.Unlock()
	if l.polls == 0 && (time.Since(l.usedAt) > idleMax || !slices.Contains(l.endpoint.waits.links, l)) {
		l.retire()
		l.end(nil)
	}
	if time.Since(l.endpoint.waits.probeFailedAt) < leniencyPeriod {
		return probeTimeoutMax, l.polls > 0
	}
	return probeTimeout, l.polls > 0
}

func (l *waitLink) probe(timeout time.Duration) {
	ctx, cancel := context.WithTimeout(l.life, timeout)
	defer cancel()
	ctx, wasSent := watchSend(ctx)
	var trailer metadata.MD
	var failure *Error
	if err := l.Invoke(ctx, methodHealth, new(emptypb.Empty), new(emptypb.Empty), grpc.Trailer(&trailer)); err != nil {
		failure = l.failure(err, trailer)
	}
	l.pool.mutex.Lock()
	defer l.pool.mutex.Unlock()
	switch {
	case failure == nil || !failure.blamesNode():
		return
	case failure.status == codes.DeadlineExceeded && !wasSent.Load() && l.GetState() == connectivity.Ready && l.polls > 1:
		// The peer takes no more calls on this connection, so some of its polls may not have been sent either.
		l.pool.pollsMax = min(l.pool.pollsMax, l.polls/2)
	default:
		l.endpoint.waits.probeFailedAt = time.Now()
		l.avoid(avoidMax)
	}
	l.retire()
	l.end(failure)
}
