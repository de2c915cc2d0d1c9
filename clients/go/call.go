package cribwork

import (
	"context"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	methodRead   = "/cribwork.coordinator.Coordinator/Read"
	methodCommit = "/cribwork.coordinator.Coordinator/Commit"
	methodApply  = "/cribwork.coordinator.Coordinator/Apply"
	methodFollow = "/cribwork.feed.Feed/Follow"

	// attemptTimeout is the time for a call's first attempt. It doubles after every second attempt that has used it
	// up, because a balancer may send a repeat to the same sick node.
	attemptTimeout = 3 * time.Second
	// A node rolls back a commit that times out, so the client gives a large request a longer timeout, up to the node's.
	bytesPerExtraSecond = 64 << 10
	extraTimeMax        = 7 * time.Second
	pauseMin            = 10 * time.Millisecond
	pauseMax            = time.Second
	// A node refuses a larger message without a code, which would look like a lost call.
	requestBytesMax = 16 << 20
)

var errNoHandshake = status.Error(codes.DeadlineExceeded, "no connection was made in time")

// effect says what a lost request may have done.
type effect int

const (
	reads effect = iota
	// writesOnce is for a request whose repeats the cluster recognises.
	writesOnce
	writes
)

// call sends a request until it has a response, a final error, or no time left.
func (db *DB) call(ctx context.Context, method string, effect effect, request, response proto.Message) error {
	size := proto.Size(request)
	if size > requestBytesMax {
		return invalid("the request has %d bytes; the limit of a transaction is 8 MiB", size)
	}
	limit := attemptTimeout + min(time.Duration(size/bytesPerExtraSecond)*time.Second, extraTimeMax)
	deadline, pauses := db.deadline(ctx), backoff{pauseMin, pauseMax}
	var last *Error
	wasLost, timeouts := false, 0
	for {
		if why := ended(ctx, deadline); why != nil {
			last = expired(why, last)
			break
		}
		a := attempt{method, effect, request, response, time.Now().Add(limit), deadline}
		failure, wasSent := db.try(ctx, a)
		if failure == nil {
			return nil
		}
		// The end of the context says less than the failure before it.
		if last == nil || ended(ctx, deadline) == nil || !failure.isRetryable() {
			last = failure
		}
		wasLost = wasLost || effect != reads && wasSent && failure.isLost()
		if !failure.isRetryable() || wasLost && effect == writes {
			last = failure
			break
		}
		if failure.status == codes.DeadlineExceeded || !time.Now().Before(a.limit) {
			if timeouts++; timeouts%2 == 0 {
				limit = min(2*limit, time.Until(deadline))
			}
		}
		pauses.wait(ctx, deadline)
	}
	if wasLost {
		return unknown(last)
	}
	return last
}

type attempt struct {
	method            string
	effect            effect
	request, response proto.Message
	// limit is for this attempt, and deadline for the call.
	limit, deadline time.Time
}

// try sends a request once. If wasSent is false, no node has seen it.
func (db *DB) try(ctx context.Context, a attempt) (failure *Error, wasSent bool) {
	l, failure := db.pool.acquire()
	if failure != nil {
		return failure, false
	}
	defer func(caller context.Context) {
		db.pool.release(l, failure != nil && failure.blamesNode() && caller.Err() != context.Canceled)
	}(ctx)
	ctx, cancel := context.WithDeadline(ctx, a.deadline)
	defer cancel()
	limited, cancel := context.WithDeadline(ctx, a.limit)
	defer cancel()
	if !l.settle(limited) {
		return fromStatus(errNoHandshake, nil).at(l.endpoint.address), false
	}
	// Giving up early gains nothing if the request cannot be repeated.
	if a.effect == writes {
		limited = ctx
	}
	var trailer metadata.MD
	// gRPC sets the peer only if it has opened a stream.
	var node peer.Peer
	if err := l.Invoke(limited, a.method, a.request, a.response, grpc.Trailer(&trailer), grpc.Peer(&node)); err != nil {
		return fromStatus(err, trailer).at(l.endpoint.address), node.Addr != nil
	}
	return nil, true
}

// ended returns why a call must stop, or nil.
func ended(ctx context.Context, deadline time.Time) error {
	if err := ctx.Err(); err != nil || time.Now().Before(deadline) {
		return err
	}
	return context.DeadlineExceeded
}

// backoff makes random pauses that double.
type backoff struct{ next, longest time.Duration }

func (b *backoff) take() time.Duration {
	pause := b.next/2 + rand.N(b.next/2)
	b.next = min(2*b.next, b.longest)
	return pause
}

func (b *backoff) wait(ctx context.Context, deadline time.Time) {
	select {
	case <-time.After(min(b.take(), time.Until(deadline))):
	case <-ctx.Done():
	}
}
