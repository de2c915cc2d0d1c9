package cribwork

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"runtime"
	"slices"
	"time"

	"google.golang.org/grpc"

	"cribwork.invalid/cribwork.git/clients/go/proto/coordinatorpb"
	pb "cribwork.invalid/cribwork.git/clients/go/proto/feedpb"
)

// silenceMin is how long a feed waits before it also asks another node. An idle feed has a checkpoint every second.
const silenceMin = 4 * time.Second

// FeedOptions selects the changes of a feed.
type FeedOptions struct {
	// Spans has the keys to follow. No spans mean all keys.
	Spans []Span
	// After is where the feed starts. The zero value means now.
	After Position
}

// Change is a committed put or deletion.
type Change struct {
	Key []byte
	// Value is nil for a deletion.
	Value []byte
	// StartTimestamp identifies the transaction. Transactions that write different keys may share a CommitTimestamp.
	StartTimestamp, CommitTimestamp uint64
	// Last marks the last change of its transaction within the feed's spans.
	Last bool
}

// Event is a change or a checkpoint.
type Event struct {
	// Change is nil for a checkpoint, which says that all changes up to Position.Timestamp have been delivered.
	Change *Change
	// Position is just after this event.
	Position Position
}

// Feed delivers each committed change once, ordered by commit timestamp, start timestamp and key. It is for one
// goroutine at a time.
type Feed struct {
	db *DB
	// prefix is that of the keyspace.
	prefix   []byte
	spans    []*pb.Span
	position Position
	// deadline is that of the last event.
	deadline time.Time
	// pending is the rest of the last response.
	pending *pb.FollowResponse

	life context.Context
	end  context.CancelFunc
	turn int
	// A silent node may be frozen, or busy with a backlog. So a rival starts at the same position, and the first of the
	// two that responds continues the feed.
	source, rival *stream
	// openAt is when to open the next stream, and silence how long that one will get.
	openAt  time.Time
	silence time.Duration
	pauses  backoff
	// failure is the last one since the last response.
	failure *Error
}

// Follow opens a change feed. Without [FeedOptions.After], the feed continues the snapshot at the timestamp of
// [Feed.Position]. The context limits only this call.
func (db *DB) Follow(ctx context.Context, options FeedOptions) (*Feed, error) {
	if err := db.pool.checkOpen(); err != nil {
		return nil, err
	}
	c := db.clock(ctx)
	prefix, err := db.feedPrefix(ctx, c)
	if err != nil {
		return nil, err
	}
	f := db.newFeed(prefix, outerSpans(prefix, options.Spans), options.After)
	if f.position == (Position{}) {
		ctx, cancel := context.WithDeadline(ctx, c.deadline)
		defer cancel()
		if _, err := f.Next(ctx); err != nil {
			f.Close()
			return nil, err
		}
	}
	return f, nil
}

// feedPrefix returns what the keys of the keyspace start with in a feed.
func (db *DB) feedPrefix(ctx context.Context, c clock) ([]byte, error) {
	if db.keyspace == "" {
		return nil, nil
	}
	response, err := db.Snapshot().read(ctx, c, &coordinatorpb.ReadRequest{})
	return response.GetKeyspacePrefix(), err
}

// outerSpans puts the prefix of a keyspace before spans.
func outerSpans(prefix []byte, spans []Span) (outer []*pb.Span) {
	if len(prefix) > 0 && len(spans) == 0 {
		spans = []Span{{}}
	}
	for _, span := range spans {
		end := slices.Concat(prefix, span.End)
		if len(span.End) == 0 {
			end = Prefix(prefix).End
		}
		outer = append(outer, &pb.Span{Start: slices.Concat(prefix, span.Start), End: end})
	}
	return outer
}

// newFeed does not connect.
func (db *DB) newFeed(prefix []byte, spans []*pb.Span, after Position) *Feed {
	f := &Feed{db: db, prefix: prefix, spans: spans, position: after, turn: rand.N(len(db.pool.endpoints))}
	f.life, f.end = context.WithCancel(db.pool.life)
	// A feed that the program has dropped is closed. Its streams have no reference to it.
	runtime.AddCleanup(f, func(end context.CancelFunc) { end() }, f.end)
	f.reset()
	return f
}

// Deadline returns when the value of the last event that [Feed.Next] has returned expires. It is the zero time if the
// value does not expire, or if the event is not a put. Soon after the deadline, the feed has a deletion.
func (f *Feed) Deadline() time.Time { return f.deadline }

// Position returns the position after the last event that [Feed.Next] has returned.
func (f *Feed) Position() Position { return f.position }

// Close ends the feed. Any goroutine may call it.
func (f *Feed) Close() { f.end() }

// Next waits for the next event. If the node fails or stays silent, the feed resumes at another one.
//
// Next fails with [context.DeadlineExceeded] at the context's deadline or, without one, after [Config.Timeout]. An idle
// feed has a checkpoint every second. No error loses an event, so Next may be called again. [ErrTooOld] and
// [ErrHistoryDestroyed] mean that the consumer must start again from a snapshot.
func (f *Feed) Next(ctx context.Context) (Event, error) {
	var c clock
	for {
		if f.life.Err() != nil {
			return Event{}, closed("the feed is closed")
		}
		if changes := f.pending.GetChanges(); len(changes) > 0 {
			f.pending.Changes = changes[1:]
			return f.deliver(changes[0]), nil
		}
		if response := f.pending; response.GetCheckpoint() != 0 {
			f.pending, f.deadline = nil, time.Time{}
			f.position = Position{Timestamp: response.Checkpoint, Cluster: response.ClusterId, History: response.HistoryId}
			return Event{Position: f.position}, nil
		}
		if c.deadline.IsZero() {
			c = f.db.clock(ctx)
		}
		if err := f.receive(ctx, c); err != nil {
			return Event{}, err
		}
	}
}

func (f *Feed) deliver(wire *pb.Change) Event {
	key := bytes.TrimPrefix(wire.Key, f.prefix)
	change := &Change{Key: key, StartTimestamp: wire.StartTs, CommitTimestamp: wire.CommitTs, Last: wire.Last}
	if !wire.Deleted {
		change.Value = present(wire.Value)
	}
	f.deadline = deadlineOf(wire.DeadlineMs)
	f.position = Position{wire.CommitTs, f.position.Cluster, f.pending.HistoryId, wire.StartTs, string(key)}
	return Event{change, f.position}
}

// receive waits until a stream responds or fails, or it is time for another one.
func (f *Feed) receive(ctx context.Context, c clock) *Error {
	defer runtime.KeepAlive(f)
	if f.openAt.IsZero() {
		f.openAt = time.Now()
		if f.source != nil {
			f.openAt = f.openAt.Add(silenceMin)
		}
	}
	select {
	case <-ctx.Done():
		return expired(ctx.Err(), f.failure, f.source.silence())
	case <-time.After(time.Until(c.deadline)):
		return expired(context.DeadlineExceeded, f.failure, f.source.silence())
	case <-f.life.Done():
		return nil
	case <-time.After(time.Until(f.openAt)):
		return f.open()
	case item := <-f.source.channel():
		if item.failure != nil {
			f.source, f.rival = f.rival, nil
		}
		return f.accept(item)
	case item := <-f.rival.channel():
		if item.failure == nil {
			f.source, f.rival = f.rival, f.source
		}
		return f.accept(item)
	}
}

func (f *Feed) accept(item received) *Error {
	f.rival.close()
	f.rival = nil
	if item.failure == nil {
		f.pending = item.response
		f.reset()
		return nil
	}
	f.failure = item.failure
	f.openAt = time.Now().Add(f.pauses.take())
	if !item.failure.isRetryable() {
		return item.failure
	}
	return nil
}

func (f *Feed) reset() {
	f.openAt, f.silence, f.pauses, f.failure = time.Time{}, silenceMin, backoff{pauseMin, pauseMax}, nil
}

// open starts a stream at the next endpoint. It has its own connection, so a load balancer chooses a node for it, and
// a slow consumer delays no call.
func (f *Feed) open() *Error {
	f.turn = (f.turn + 1) % len(f.db.pool.endpoints)
	connection, err := f.db.pool.dialer.dial(f.db.pool.endpoints[f.turn].address)
	if err != nil {
		return err
	}
	p := f.position
	request := &pb.FollowRequest{Spans: f.spans, ClusterId: p.Cluster, HistoryId: p.History, Identified: p.Cluster != 0}
	request.After = p.outer(f.prefix)
	if f.db.keyspace != "" {
		request.Scope = pb.Scope_SCOPE_KEYSPACE
	}
	ctx, cancel := context.WithCancel(f.life)
	opened := &stream{connection, make(chan received), cancel}
	go opened.run(ctx, request)
	if f.source == nil {
		f.source = opened
	} else {
		// The rival that is replaced may also have been busy, so its successor gets longer.
		if f.rival != nil {
			f.silence *= 2
		}
		f.rival.close()
		f.rival = opened
	}
	f.openAt = time.Now().Add(f.silence)
	return nil
}

// stream is one call of Follow. It holds at most one response that the feed has not taken. Nil stands for no stream.
type stream struct {
	connection *connection
	items      chan received
	cancel     context.CancelFunc
}

type received struct {
	response *pb.FollowResponse
	failure  *Error
}

func (s *stream) channel() <-chan received {
	if s == nil {
		return nil
	}
	return s.items
}

func (s *stream) silence() *Error {
	if s == nil {
		return nil
	}
	return s.connection.silence()
}

func (s *stream) close() {
	if s != nil {
		s.cancel()
	}
}

func (s *stream) run(ctx context.Context, request *pb.FollowRequest) {
	defer s.connection.Close()
	defer s.cancel()
	send := func(item received) {
		select {
		case s.items <- item:
		case <-ctx.Done():
		}
	}
	call, err := s.connection.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, methodFollow)
	if err != nil {
		send(received{failure: s.connection.failure(err, nil)})
		return
	}
	// If the request cannot be sent, RecvMsg reports why.
	_, _ = call.SendMsg(request), call.CloseSend()
	for ctx.Err() == nil {
		response := new(pb.FollowResponse)
		if err := call.RecvMsg(response); err != nil {
			if err == io.EOF {
				err = errors.New("the node has ended the feed")
			}
			send(received{failure: s.connection.failure(err, call.Trailer())})
			return
		}
		send(received{response: response})
	}
}
