package cribwork

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

var key = []byte("k")

func TestRunRepeatsOnlyWhatIsSafe(t *testing.T) {
	for name, it := range map[string]struct {
		replies []reply
		// All commits of one run must be the same request.
		runs, commits int
		err           error
	}{
		"conflict":            {[]reply{conflicts, timestamp, commits}, 2, 2, nil},
		"too old":             {[]reply{tooOld, timestamp, commits}, 2, 2, nil},
		"busy":                {[]reply{busy, commits}, 1, 2, nil},
		"locked":              {[]reply{refuse(codes.Aborted, "CW-CLIENT-LOCKED"), commits}, 1, 2, nil},
		"denied":              {[]reply{denied}, 1, 1, ErrDenied},
		"lost":                {[]reply{lose, undecided, busy, commits}, 1, 4, nil},
		"silent":              {[]reply{hang, commits}, 1, 2, nil},
		"lost, then conflict": {[]reply{lose, conflicts, timestamp, commits}, 2, 3, nil},
		"lost, then too old":  {[]reply{lose, tooOld}, 1, 2, ErrOutcomeUnknown},
		"lost, then denied":   {[]reply{undecided, busy, denied}, 1, 3, ErrOutcomeUnknown},
		"no outcome":          {[]reply{respond(nil)}, 1, 1, ErrOutcomeUnknown},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			node, runs := serve(t, append([]reply{timestamp}, it.replies...)...), 0
			err := open(t, "", node.address).Run(t.Context(), func(tx *Txn) error {
				runs++
				tx.Add(key, 1)
				tx.Delete([]byte("other"))
				return nil
			})
			sent, distinct := node.received(methodCommit), map[string]bool{}
			for _, r := range sent {
				distinct[string(r.body)] = true
			}
			if !errors.Is(err, it.err) || runs != it.runs || len(sent) != it.commits || len(distinct) != runs {
				t.Errorf("%d runs sent %d commits, %d of them distinct: %v", runs, len(sent), len(distinct), err)
			}
		})
	}
}

func TestRunStartsAgainIfAReadIsTooOld(t *testing.T) {
	node, runs := serve(t, tooOld, denied), 0
	err := open(t, "", node.address).Run(t.Context(), func(tx *Txn) error {
		runs++
		_, err := tx.Get(t.Context(), key)
		return err
	})
	var failure *Error
	if runs != 2 || !errors.As(err, &failure) || failure.Code != "CW-AUTH-DENIED" || failure.Hint != "a hint" {
		t.Errorf("after %d runs: %v", runs, err)
	}
}

func TestRunWithoutChangesSendsNothing(t *testing.T) {
	if err := open(t, "", serve(t, denied).address).Run(t.Context(), func(*Txn) error { return nil }); err != nil {
		t.Error(err)
	}
}

func TestCancellingACommitLeavesItsOutcomeUnknown(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	node := serve(t, timestamp, func(stream grpc.ServerStream) error {
		cancel()
		return hang(stream)
	})
	err := open(t, "", node.address).Run(ctx, func(tx *Txn) error {
		tx.Add(key, 1)
		return nil
	})
	if !errors.Is(err, ErrOutcomeUnknown) || errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

func TestApplyIsRepeatedAfterALossOnlyIfThatIsSafe(t *testing.T) {
	for name, it := range map[string]struct {
		ops   []Op
		first reply
		err   error
	}{
		"lost":         {[]Op{Add(key, 1)}, lose, ErrOutcomeUnknown},
		"undecided":    {[]Op{Add(key, 1)}, undecided, ErrOutcomeUnknown},
		"refused":      {[]Op{Add(key, 1)}, refuse(codes.Unavailable, "CW-SERVER-SHUTDOWN"), nil},
		"with receipt": {[]Op{Add(key, 1), Receipt([]byte("r"))}, lose, nil},
		"only gets":    {[]Op{Get(key)}, lose, nil},
	} {
		node := serve(t, it.first, applies)
		_, err := open(t, "", node.address).Apply(t.Context(), it.ops...)
		sent := node.received(methodApply)
		if !errors.Is(err, it.err) || (len(sent) == 2) != (err == nil) {
			t.Errorf("%s: after %d requests: %v", name, len(sent), err)
		} else if err == nil && sent[0].connection == sent[1].connection {
			t.Errorf("%s: the repeat has used the same connection", name)
		}
	}
}

func TestApplyInAKeyspaceFirstChecksTheRelease(t *testing.T) {
	node := serve(t, refuse(codes.Unimplemented, ""), timestamp, applies)
	db := open(t, "shop", node.address)
	for _, wanted := range []error{ErrUnsupported, nil, nil} {
		if _, err := db.Apply(t.Context(), Add(key, 1)); !errors.Is(err, wanted) {
			t.Fatal(err)
		}
	}
	if reads, applied := len(node.received(methodRead)), len(node.received(methodApply)); reads != 2 || applied != 2 {
		t.Errorf("there were %d reads and %d one-shot calls", reads, applied)
	}
}

// brokenEndpoint accepts connections, and then closes them or stays silent.
func brokenEndpoint(t *testing.T, closes bool) string {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { listener.Close() })
	go func() {
		for closes {
			connection, err := listener.Accept()
			if err != nil {
				return
			}
			connection.Close()
		}
	}()
	return listener.Addr().String()
}

func TestAWriteThatReachesNoNodeIsNotLost(t *testing.T) {
	t.Parallel()
	for _, closes := range []bool{true, false} {
		broken := brokenEndpoint(t, closes)
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		if _, err := open(t, "", broken).Apply(ctx, Add(key, 1)); !errors.Is(err, context.DeadlineExceeded) {
			t.Error(err)
		}
		// The broken endpoint is tried first.
		db := open(t, "", broken, serve(t, applies).address)
		db.pool.turn, db.pool.endpoints[1].failedAt = 1, time.Now()
		if _, err := db.Apply(t.Context(), Add(key, 1)); err != nil {
			t.Error(err)
		}
	}
}

func TestEverySecondTimeoutDoublesTheNext(t *testing.T) {
	t.Parallel()
	given := make(chan time.Duration, 5)
	timesOut := func(stream grpc.ServerStream) error {
		deadline, _ := stream.Context().Deadline()
		given <- time.Until(deadline)
		return status.Error(codes.DeadlineExceeded, "too late")
	}
	node := serve(t, timesOut, timesOut, timesOut, timesOut, timesOut, denied)
	if _, err := open(t, "", node.address).Snapshot().Get(t.Context(), key); len(given) != cap(given) {
		t.Fatal(len(given), err)
	}
	for i, factor := range []time.Duration{1, 1, 2, 2, 4} {
		// Connecting uses up a part of the time.
		if got, want := <-given, factor*attemptTimeout; got > want || factor > 1 && got <= want/2 {
			t.Errorf("attempt %d had %v, not %v", i+1, got, want)
		}
	}
}

func TestTheTimeoutEndsRetriesAndNamesTheLastFailure(t *testing.T) {
	t.Parallel()
	db := must(Open(Config{Endpoints: []string{serve(t, busy).address}, Timeout: 2 * time.Second}))
	_, err := db.Snapshot().Get(t.Context(), key)
	if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "CW-SERVER-BUSY") {
		t.Error(err)
	}
	db.Close()
	if _, err := db.Snapshot().Get(t.Context(), key); !errors.Is(err, ErrClosed) {
		t.Error(err)
	}
}

func TestOpenChecksItsConfiguration(t *testing.T) {
	for _, config := range []Config{{}, {Endpoints: []string{"127.0.0.1"}}, {Endpoints: []string{"127.0.0.1:1"}, Timeout: -1}} {
		if _, err := Open(config); !errors.Is(err, ErrInvalid) {
			t.Errorf("%+v: %v", config, err)
		}
	}
}
