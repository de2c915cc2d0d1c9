package cribwork

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/emptypb"
)

const (
	// The time of a probe doubles after every second connection in a row that was not made in time.
	probeTimeout    = 3 * time.Second
	probeTimeoutMax = 12 * time.Second
	// A write is sent only on a connection that has had a response within this time.
	uncheckedMax = time.Second
	// A balancer may have forgotten a connection that has been idle for so long, so the client replaces it.
	idleMax = 30 * time.Second
	// A node that is only busy keeps a connection for so long, because handshakes would add to its load.
	busyMin = time.Second

	methodHealth = "/grpc.health.v1.Health/Check"
)

// link is a connection, and what its calls and probes have shown of its node. The pool's mutex guards it. Once it has
// been replaced, its last call closes it.
type link struct {
	*connection
	pool     *pool
	endpoint *endpoint
	calls    int

	openedAt    time.Time
	respondedAt time.Time
	// isDoubted is set from the time that a caller stops waiting until the next response.
	isDoubted bool
	// running is nil between probes.
	running *probe
}

// probe is a call that tests a node. It has its own time limit, and no caller can cancel it.
type probe struct {
	done chan struct{}
	// failure may be read once done is closed. It is nil if the node has responded.
	failure *Error
}

func (l *link) isCurrent() bool    { return l.endpoint.current == l }
func (l *link) hasResponded() bool { return !l.respondedAt.IsZero() }
func (l *link) isReady() bool      { return l.hasResponded() && !l.isDoubted }

// isStale says that the connection was made, but has since been closed or may have been forgotten.
func (l *link) isStale(now time.Time) bool {
	return l.hasResponded() && (now.Sub(l.respondedAt) > idleMax || l.GetState() != connectivity.Ready)
}

// needsProbe says that a write must wait for a probe. If the write itself found the node gone, it would count as lost.
func (l *link) needsProbe(now time.Time) bool {
	return !l.isReady() || now.Sub(l.respondedAt) > uncheckedMax
}

// probe returns the probe that is running, or starts one.
func (l *link) probe() *probe {
	if l.running == nil {
		// Both take an empty request. A node answers the first by itself, and the second with a timestamp from the cluster.
		method := methodHealth
		if l.isDoubted {
			method = methodRead
		}
		timeout := probeTimeout
		for range l.endpoint.timeouts / 2 {
			timeout = min(2*timeout, probeTimeoutMax)
		}
		l.running = &probe{done: make(chan struct{})}
		go l.runProbe(l.running, method, timeout)
	}
	return l.running
}

func (l *link) runProbe(running *probe, method string, timeout time.Duration) {
	defer close(running.done)
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	var trailer metadata.MD
	if err := l.Invoke(ctx, method, new(emptypb.Empty), new(emptypb.Empty), grpc.Trailer(&trailer)); err != nil {
		// A refusal is a response too.
		if failure := l.failure(err, trailer); failure.blamesNode() {
			running.failure = failure
		}
	}
	l.pool.mutex.Lock()
	defer l.pool.mutex.Unlock()
	l.running = nil
	if running.failure == nil {
		l.respond()
		return
	}
	if running.failure.status == codes.DeadlineExceeded && l.isCurrent() && !l.hasResponded() {
		l.endpoint.timeouts++
	}
	l.fail()
}

func (l *link) respond() {
	l.respondedAt = time.Now()
	l.isDoubted = false
	l.endpoint.timeouts = 0
}

// doubt notes a call whose caller has stopped waiting. That says nothing about the node, so a probe decides.
func (l *link) doubt() {
	if l.isCurrent() {
		l.isDoubted = true
		l.probe()
	}
}

// note takes the result of a call that its caller has waited for.
func (l *link) note(failure *Error) {
	switch {
	case failure == nil:
		l.respond()
		if l.isCurrent() {
			l.endpoint.avoidFor = 0
			l.endpoint.failedAt = time.Time{}
		}
	case failure.status == codes.DeadlineExceeded && failure.Code == "" && !l.hasResponded():
		// The connection is still being made, and its probe may have more time.
		l.doubt()
	case failure.blamesNode():
		l.fail()
	case failure.isRetryable() && len(l.pool.endpoints) == 1 && time.Since(l.openedAt) > busyMin:
		// Only a new connection can reach another node.
		l.fail()
	default:
		l.respond()
	}
}

// fail replaces the connection, and has calls avoid its endpoint. Only the first failure on it has an effect.
func (l *link) fail() {
	if l.isCurrent() {
		l.endpoint.failedAt = time.Now()
		l.endpoint.avoidFor = min(max(2*l.endpoint.avoidFor, avoidMin), avoidMax)
		l.end()
	}
}

func (l *link) end() {
	l.endpoint.current = nil
	l.closeIfUnused()
}

func (l *link) closeIfUnused() {
	if l.calls == 0 && !l.isCurrent() {
		// Closing waits for the peer, which may be frozen.
		go l.Close()
	}
}
