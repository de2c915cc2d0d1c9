package cribwork

import (
	"context"
	"errors"
	"runtime"
	"time"

	"google.golang.org/grpc/codes"

	pb "cribwork.invalid/cribwork.git/clients/go/proto/coordinatorpb"
)

const (
	// pollMax is the longest time for which a node keeps a call of Wait.
	pollMax = 2 * time.Minute
	// pollGrace is the time for its response to arrive.
	pollGrace = 10 * time.Second
	// A poll that ends sooner without a change is followed by a pause, because its node may be stopping.
	pollMin = time.Second
)

var errWaiting = errors.New("cribwork: the transaction waits for a change; its function must return this error")

// Wait discards this run, and has [DB.Run] call the function again once something that it has read has changed or
// expired. The function should return Wait's result at once:
//
//	job, found, err := tx.First(ctx, queue)
//	if err != nil {
//		return err
//	}
//	if !found {
//		return tx.Wait()
//	}
//
// Even if the function ignores that result, the run does not commit. If it returns another error, Run returns that.
//
// A wait misses no change, but may end without one. It goes on through failures of nodes, until the context of Run ends
// or the client is closed. [Config.Timeout] does not limit it, and starts again after it. A woken run that loses a
// conflict pauses for up to a second, so that workers on one queue do not all run for every job.
//
// Run fails with [ErrInvalid] if the transaction has read nothing, and with [ErrTooManyWaiters] if no endpoint has room.
func (tx *Txn) Wait() error {
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	if err := tx.checkOpen(); err != nil {
		return err
	}
	tx.isWaiting = true
	return errWaiting
}

// waits says whether the run must wait, now that its function has returned err.
func (tx *Txn) waits(err error) bool {
	return tx.isWaiting && (err == nil || errors.Is(err, errWaiting))
}

// awaitChange returns nil once the function should run again. wakeUps counts the earlier waits of this call of Run.
func (tx *Txn) awaitChange(ctx context.Context, wakeUps uint32) error {
	request := &pb.WaitRequest{
		Keyspace:   tx.snapshot.db.keyspace,
		ReadTs:     tx.snapshot.ts.Load(),
		ReadKeys:   tx.readKeys(),
		ReadSpans:  tx.spans,
		FutileRuns: wakeUps,
	}
	if len(request.ReadKeys) == 0 && len(request.ReadSpans) == 0 {
		return invalid("the transaction has read nothing, so no change could end its wait")
	}
	return tx.snapshot.db.wait(ctx, request)
}

// wait polls until a node reports a change.
func (db *DB) wait(ctx context.Context, request *pb.WaitRequest) error {
	defer runtime.KeepAlive(db)
	if _, err := checkedSize(request); err != nil {
		return err
	}
	pauses := backoff{pauseMin, pauseMax}
	var obstacle *Error
	// The limit of waiters holds for each node, so each endpoint gets one try.
	refusals := 0
	var last *endpoint
	for {
		begun := time.Now()
		length := pollMax
		if deadline, ok := ctx.Deadline(); ok {
			length = min(length, deadline.Sub(begun))
		}
		if ctx.Err() != nil || length <= 0 {
			return waitExpired(ctx, obstacle)
		}
		request.TimeoutMs = uint32(max(length.Milliseconds(), 1))
		l, failure := db.pool.acquireForPoll(last)
		if failure != nil {
			return failure
		}
		response, failure := l.poll(ctx, request, length+pollGrace)
		switch last = l.endpoint; {
		case failure == nil && response.Changed:
			return nil
		case failure == nil:
			request.ReadTs, obstacle, refusals = max(request.ReadTs, response.ReadTs), nil, 0
		case hasEnded(ctx):
			return waitExpired(ctx, obstacle)
		case failure.kind == ErrTooOld:
			return nil
		case failure.status == codes.Unimplemented:
			return needsUpgrade("a transaction to wait")
		case failure.kind == ErrTooManyWaiters:
			if refusals++; refusals >= len(db.pool.endpoints) {
				return failure
			}
		case failure.isRetryable():
			obstacle = failure
		default:
			return failure
		}
		if time.Since(begun) < pollMin {
			db.pause(ctx, clock{deadline: begun.Add(length)}, pauses.take())
		} else {
			pauses = backoff{pauseMin, pauseMax}
		}
	}
}

// hasEnded is also true just after the deadline, when the context's timer has not fired yet.
func hasEnded(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ctx.Err() != nil || ok && !time.Now().Before(deadline)
}

func waitExpired(ctx context.Context, obstacle *Error) *Error {
	why := ctx.Err()
	if why == nil {
		why = context.DeadlineExceeded
	}
	e := expired(why, obstacle)
	e.Message = "while waiting for a change: " + e.Message
	return e
}
