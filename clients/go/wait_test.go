package cribwork

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	pb "cribwork.invalid/cribwork.git/clients/go/proto/coordinatorpb"
)

var (
	absent  = respond(&pb.ReadResponse{ReadTs: 5, Keys: []*pb.KeyState{{Key: key}}})
	changed = respond(&pb.WaitResponse{Changed: true})
	full    = refuse(codes.ResourceExhausted, "CW-WAIT-LIMIT")
)

func unchanged(ts uint64) reply { return respond(&pb.WaitResponse{ReadTs: ts}) }

// waiting returns a function that reads a key in each run, and waits in the first so many.
func waiting(ctx context.Context, waits int) func(*Txn) error {
	return func(tx *Txn) error {
		if _, err := tx.Get(ctx, key); err != nil || waits == 0 {
			return err
		}
		waits--
		return fmt.Errorf("wrapped: %w", tx.Wait())
	}
}

func TestAWaitPollsFromTheNewestTimestampAndCountsWakeUps(t *testing.T) {
	node := serve(t, absent, unchanged(7), lose, busy, changed, absent, tooOld, absent)
	if err := open(t, "shop", node.address).Run(t.Context(), waiting(t.Context(), 2)); err != nil {
		t.Fatal(err)
	}
	var found []string
	for _, r := range node.received(methodWait) {
		poll := new(pb.WaitRequest)
		r.into(poll)
		found = append(found, fmt.Sprint(poll.ReadTs, "/", poll.FutileRuns))
		if poll.TimeoutMs != 120_000 || poll.Keyspace != "shop" || len(poll.ReadKeys) != 1 {
			t.Error(poll)
		}
		if r.connection == node.received(methodRead)[0].connection {
			t.Error("a poll has used the connection of other calls")
		}
	}
	if got := strings.Join(found, " "); got != "5/0 7/0 7/0 7/0 5/1" {
		t.Error(got)
	}
}

func TestARunThatIgnoresItsWaitDoesNotCommit(t *testing.T) {
	node, runs := serve(t, absent, changed, denied), 0
	err := open(t, "", node.address).Run(t.Context(), func(tx *Txn) error {
		if runs++; runs == 1 {
			must(tx.Get(t.Context(), key))
			_ = tx.Wait()
			tx.Put(key, key)
		}
		return nil
	})
	if err != nil || runs != 2 || len(node.received(methodCommit)) > 0 {
		t.Errorf("after %d runs: %v", runs, err)
	}
}

func TestAWokenRunThatLosesStandsBackBeforeItUsesItsTicket(t *testing.T) {
	t.Parallel()
	conflict := &pb.Conflict{Ticket: &pb.Ticket{FirstReadTs: 5, IsReserved: true}}
	loses := []reply{absent, respond(&pb.CommitResponse{Outcome: &pb.CommitResponse_Conflict{Conflict: conflict}})}
	node := serve(t, slices.Concat([]reply{absent, changed}, slices.Repeat(loses, standBacksMax+1), []reply{absent, commits})...)
	readOrWait := waiting(t.Context(), 1)
	err := open(t, "", node.address).Run(t.Context(), func(tx *Txn) error {
		err := readOrWait(tx)
		tx.Put([]byte("other"), nil)
		return err
	})
	sent := node.received(methodCommit)
	if err != nil || len(sent) != standBacksMax+2 {
		t.Fatal(len(sent), err)
	}
	for i, r := range sent {
		commit := new(pb.CommitRequest)
		if r.into(commit); (commit.Ticket != nil) != (i == len(sent)-1) {
			t.Errorf("commit %d has the ticket %v", i, commit.Ticket)
		}
	}
}

func TestAWaitFailsIfItCannotSucceed(t *testing.T) {
	for wanted, answer := range map[error]reply{
		ErrTooManyWaiters: full,
		ErrDenied:         denied,
		ErrUnsupported:    func(grpc.ServerStream) error { return status.Error(codes.Unimplemented, "") },
	} {
		node := serve(t, absent, answer)
		err := open(t, "", node.address).Run(t.Context(), waiting(t.Context(), 1))
		if !errors.Is(err, wanted) || len(node.received(methodWait)) != 1 {
			t.Errorf("wanted %v, found %v", wanted, err)
		}
	}
	node := serve(t, changed)
	if err := open(t, "", node.address).Run(t.Context(), (*Txn).Wait); !errors.Is(err, ErrInvalid) {
		t.Error(err)
	}
}

func TestAWaitPassesANodeThatIsFull(t *testing.T) {
	first, second := serve(t, full), serve(t, changed)
	db := open(t, "", first.address, second.address)
	db.pool.waitTurn = 1
	if err := db.wait(t.Context(), &pb.WaitRequest{}); err != nil || len(first.received(methodWait)) != 1 {
		t.Error(err)
	}
}

func TestTheContextAndCloseEndAWait(t *testing.T) {
	for _, wanted := range []error{context.Canceled, context.DeadlineExceeded, ErrClosed} {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		if wanted == context.DeadlineExceeded {
			ctx, cancel = context.WithTimeout(ctx, time.Second)
			defer cancel()
		}
		var opened atomic.Pointer[DB]
		node := serve(t, func(stream grpc.ServerStream) error {
			if wanted == context.Canceled {
				cancel()
			} else if wanted == ErrClosed {
				opened.Load().Close()
			}
			return hang(stream)
		})
		opened.Store(open(t, "", node.address))
		if err := opened.Load().wait(ctx, &pb.WaitRequest{}); !errors.Is(err, wanted) {
			t.Errorf("wanted %v, found %v", wanted, err)
		}
	}
}

func TestASilentPollOutlastsTheTimeoutAndTheProbes(t *testing.T) {
	t.Parallel()
	const silence = keepalivePeriod + probeTimeout + time.Second
	node := serve(t, absent, func(stream grpc.ServerStream) error {
		time.Sleep(silence)
		return changed(stream)
	}, absent)
	db := must(Open(Config{Endpoints: []string{node.address}, Timeout: silence - time.Second}))
	defer db.Close()
	if err := db.Run(t.Context(), waiting(t.Context(), 1)); err != nil || len(node.received(methodWait)) != 1 {
		t.Error(err)
	}
}

// holding starts a node that holds all polls until so many are there at once. A frozen one answers nothing.
func holding(t *testing.T, polls int64, isFrozen bool, options ...grpc.ServerOption) string {
	var present atomic.Int64
	complete := make(chan struct{})
	release := sync.OnceFunc(func() { close(complete) })
	server := grpc.NewServer(append(options, grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		if isFrozen {
			return hang(stream)
		}
		if method, _ := grpc.MethodFromServerStream(stream); method != methodWait {
			return stream.SendMsg(new(emptypb.Empty))
		}
		defer present.Add(-1)
		if present.Add(1) == polls {
			release()
		}
		select {
		case <-complete:
			return changed(stream)
		case <-stream.Context().Done():
			return stream.Context().Err()
		}
	}))...)
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	return listener.Addr().String()
}

func TestAWaitLeavesAFrozenNode(t *testing.T) {
	t.Parallel()
	db := open(t, "", holding(t, 1, true), holding(t, 1, false))
	db.pool.waitTurn = 1
	ctx, cancel := context.WithTimeout(t.Context(), pollMax/4)
	defer cancel()
	if err := db.wait(ctx, &pb.WaitRequest{}); err != nil {
		t.Error(err)
	}
}

func TestWaitersDoNotQueueBehindEachOther(t *testing.T) {
	// The limits of a node and of nginx.
	for streams, waiters := range map[uint32]int64{1024: 3000, 128: 200} {
		t.Run(fmt.Sprint(streams), func(t *testing.T) {
			t.Parallel()
			db := open(t, "", holding(t, waiters, false, grpc.MaxConcurrentStreams(streams)))
			ctx, cancel := context.WithTimeout(t.Context(), pollMax/2)
			defer cancel()
			results := make(chan error, waiters)
			for range waiters {
				go func() { results <- db.wait(ctx, &pb.WaitRequest{}) }()
			}
			for range waiters {
				if err := <-results; err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}
