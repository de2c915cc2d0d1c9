package cribwork

import (
	"context"
	"math/rand/v2"
	"runtime"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
)

// docs/contributing/design/clients.md has the rules that this file and link.go follow.
const (
	methodRead   = "/cribwork.coordinator.Coordinator/Read"
	methodCommit = "/cribwork.coordinator.Coordinator/Commit"
	methodApply  = "/cribwork.coordinator.Coordinator/Apply"
	methodWait   = "/cribwork.coordinator.Coordinator/Wait"
	methodFollow = "/cribwork.feed.Feed/Follow"

	// attemptTimeout is the time for a call's first attempt. It doubles after every second attempt that has used it
	// up, because a balancer may send a repeat to the same sick node.
	attemptTimeout    = 3 * time.Second
	attemptTimeoutMax = time.Minute
	// An attempt has timed out if it fails after this share of its time, because a node gives up a little early.
	timedOutShare = 0.8
	// A node rolls back a commit that times out, so the client gives a large request a longer timeout, up to the node's.
	bytesPerExtraSecond = 64 << 10
	extraTimeMax        = 7 * time.Second
	pauseMin            = 10 * time.Millisecond
	pauseMax            = time.Second
	// A node refuses a larger message without a code, which would look like a lost call.
	requestBytesMax = 16 << 20
)

// effect says what a lost request may have done.
type effect int

const (
	reads effect = iota
	// writesOnce is for a request whose repeats the cluster recognises.
	writesOnce
	writes
)

// clock limits a call with its retries, or a transaction with all its runs.
type clock struct {
	deadline time.Time
	// obstacle is why the transaction last had to run again, or nil.
	obstacle *Error
}

// ended returns why a call must stop, or nil.
func (c clock) ended(ctx context.Context) error {
	if err := ctx.Err(); err != nil || time.Now().Before(c.deadline) {
		return err
	}
	return context.DeadlineExceeded
}

// within returns the clock of a call whose context may end earlier.
func (c clock) within(ctx context.Context) clock {
	if deadline, ok := ctx.Deadline(); ok && deadline.Before(c.deadline) {
		c.deadline = deadline
	}
	return c
}

// exchange is a request, and the message that receives its response.
type exchange struct {
	method            string
	effect            effect
	request, response proto.Message
}

// outcome is the result of one attempt.
type outcome struct {
	// failure is nil if there is a response.
	failure *Error
	// If wasSent is false, no node has seen the request.
	wasSent bool
	// isFromProbe says that the attempt has ended while it waited for a probe.
	isFromProbe bool
	isUsedUp    bool
	// isCutShort says that the caller's deadline or cancellation may have caused the failure.
	isCutShort bool
}

// call sends a request until it has a response, a final error, or no time left.
func (db *DB) call(ctx context.Context, c clock, e exchange) error {
	_, err := db.callNotingLoss(ctx, c, e)
	return err
}

// callNotingLoss is like call, and also says whether a write was lost before the response.
func (db *DB) callNotingLoss(ctx context.Context, c clock, e exchange) (wasLost bool, err error) {
	// A client that the program has dropped is closed.
	defer runtime.KeepAlive(db)
	size, err := checkedSize(e.request)
	if err != nil {
		return false, err
	}
	timeout := attemptTimeout + min(time.Duration(size/bytesPerExtraSecond)*time.Second, extraTimeMax)
	pauses := backoff{pauseMin, pauseMax}
	timeouts := 0
	// An attempt that the caller has cut short says less than the obstacle before it, so the error names both.
	obstacle := c.obstacle
	var cutShort, final *Error
	for {
		if why := c.ended(ctx); why != nil {
			final = expired(why, obstacle, cutShort)
			break
		}
		result := db.pool.attempt(ctx, c, e, timeout)
		if result.failure == nil {
			return wasLost, nil
		}
		wasLost = wasLost || e.effect != reads && result.wasSent && !result.failure.isRefusal()
		if !result.failure.isRetryable() || wasLost && e.effect == writes {
			final = result.failure
			break
		}
		if result.isCutShort {
			cutShort = result.failure
		} else {
			obstacle = result.failure
		}
		if result.isUsedUp || result.failure.status == codes.DeadlineExceeded {
			if timeouts++; timeouts%2 == 0 {
				timeout = min(2*timeout, attemptTimeoutMax)
			}
		}
		db.pause(ctx, c, pauses.take())
	}
	if wasLost {
		return true, unknown(final)
	}
	return false, final
}

func checkedSize(request proto.Message) (int, error) {
	size := proto.Size(request)
	if size > requestBytesMax {
		return 0, invalid("the request has %d bytes; the limit of a transaction is 8 MiB", size)
	}
	return size, nil
}

// attempt sends a request once, and tells the link what that has shown.
func (p *pool) attempt(ctx context.Context, c clock, e exchange, timeout time.Duration) (result outcome) {
	l, check, failure := p.acquire(e.effect != reads)
	if failure != nil {
		return outcome{failure: failure}
	}
	defer func() { p.release(l, result) }()
	if check != nil {
		result = step(ctx, c, timeout, func(ctx context.Context) *Error {
			select {
			case <-check.done:
				return check.failure
			case <-ctx.Done():
				return l.silence()
			}
		})
		if result.isFromProbe = result.failure != nil; result.isFromProbe {
			return result
		}
	}
	// Giving up early gains nothing if the request cannot be repeated.
	if e.effect == writes {
		timeout = attemptTimeoutMax
	}
	watched, wasSent := watchSend(ctx)
	result = step(watched, c, timeout, func(ctx context.Context) *Error {
		var trailer metadata.MD
		if err := l.Invoke(ctx, e.method, e.request, e.response, grpc.Trailer(&trailer)); err != nil {
			return l.failure(err, trailer)
		}
		return nil
	})
	result.wasSent = wasSent.Load()
	return result
}

// step runs a part of an attempt for its own time, or until the caller's deadline if that comes first.
func step(ctx context.Context, c clock, timeout time.Duration, work func(context.Context) *Error) outcome {
	begun := time.Now()
	given := min(timeout, c.deadline.Sub(begun))
	limited, cancel := context.WithDeadline(ctx, begun.Add(given))
	defer cancel()
	failure := work(limited)
	if failure == nil {
		return outcome{}
	}
	isUsedUp := float64(time.Since(begun)) >= timedOutShare*float64(given)
	hasCallerLeft := ctx.Err() != nil || given < timeout && isUsedUp
	return outcome{failure: failure, isUsedUp: isUsedUp, isCutShort: hasCallerLeft && failure.blamesNode()}
}

func (db *DB) pause(ctx context.Context, c clock, length time.Duration) {
	select {
	case <-time.After(min(length, time.Until(c.deadline))):
	case <-ctx.Done():
	case <-db.pool.life.Done():
	}
}

// backoff makes random pauses that double.
type backoff struct{ next, longest time.Duration }

func (b *backoff) take() time.Duration {
	pause := b.next/2 + rand.N(b.next/2)
	b.next = min(2*b.next, b.longest)
	return pause
}
