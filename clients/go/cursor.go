package cribwork

import (
	"bytes"
	"context"
	"math"
	"slices"
	"time"

	pb "cribwork.invalid/cribwork.git/clients/go/proto/feedpb"
)

const (
	methodOpenCursor   = "/cribwork.feed.Cursors/Open"
	methodCommitCursor = "/cribwork.feed.Cursors/Commit"
	methodListCursors  = "/cribwork.feed.Cursors/List"
	methodDeleteCursor = "/cribwork.feed.Cursors/Delete"
)

// CursorOptions selects the changes of a cursor.
type CursorOptions struct {
	// Spans has the keys to follow. No spans mean all keys for a new cursor, and the stored spans for an existing one.
	Spans []Span
	// After is where a new cursor starts. The zero value means now. An existing cursor keeps its position.
	After Position
	// MaxLag is how far the cursor may fall behind and still hold back garbage collection. Zero means 24 hours for a new
	// cursor, and no change for an existing one.
	MaxLag time.Duration
	// Reset treats an existing cursor as new.
	Reset bool

	_ struct{}
}

// Cursor is a feed whose position the cluster stores under a name. The cluster keeps the history after that position,
// also while no consumer runs, so delete a cursor that is no longer needed.
type Cursor struct {
	*Feed
	name       string
	generation uint64
}

// CursorInfo describes a stored cursor.
type CursorInfo struct {
	Name string
	// Spans has the keys that it follows. No spans mean all keys.
	Spans    []Span
	Position Position
	// Lag is how far Position is behind. The cursor holds back garbage collection while that is at most MaxLag.
	Lag, MaxLag time.Duration
	// Expired says that the history after Position is gone, so the cursor needs [CursorOptions.Reset].
	Expired bool

	_ struct{}
}

// OpenCursor opens a feed at the stored position of a cursor, which it creates if needed. The consumer that had opened
// the cursor before can no longer commit. The context limits only this call.
//
// A name has 1 to 128 ASCII letters, digits and the characters . _ / -. All keyspaces share the names. If the history
// after the position is gone, OpenCursor fails with [ErrTooOld] or [ErrHistoryDestroyed].
func (db *DB) OpenCursor(ctx context.Context, name string, options CursorOptions) (*Cursor, error) {
	if options.MaxLag < 0 {
		return nil, invalid("the maximum lag is negative")
	}
	c := db.clock(ctx)
	prefix, err := db.feedPrefix(ctx, c)
	if err != nil {
		return nil, err
	}
	stored, err := db.storedCursor(ctx, c, name)
	if err != nil {
		return nil, err
	}
	request := &pb.OpenRequest{
		Name:     name,
		Spans:    outerSpans(prefix, options.Spans),
		After:    options.After.outer(prefix),
		MaxLagMs: uint64(max(options.MaxLag.Milliseconds(), min(int64(options.MaxLag), 1))),
		Reset_:   options.Reset,
	}
	isNew := stored == nil || options.Reset
	if !isNew && len(options.Spans) == 0 {
		request.Spans = stored.Spans
	}
	// A cursor does not store the cluster of its position, so only a feed can refuse that of another one.
	if isNew && options.After.Cluster != 0 {
		if err := db.newFeed(prefix, request.Spans, options.After).check(ctx, c); err != nil {
			return nil, err
		}
	}
	opened := new(pb.Cursor)
	if err := db.call(ctx, c, exchange{methodOpenCursor, writesOnce, request, opened}); err != nil {
		return nil, err
	}
	return &Cursor{db.newFeed(prefix, opened.Spans, positionOf(opened.Position, prefix)), name, opened.Generation}, nil
}

// check returns why the cluster refuses the feed, or nil. It closes the feed.
func (f *Feed) check(ctx context.Context, c clock) error {
	defer f.Close()
	ctx, cancel := context.WithDeadline(ctx, c.deadline)
	defer cancel()
	_, err := f.Next(ctx)
	return err
}

// Commit stores the position of an event, once the consumer has processed it and all before it. An earlier position than
// the stored one changes nothing. After a crash, the consumer gets the events after the stored position again.
//
// Each commit is a replicated write, so a busy consumer should commit only at some checkpoints. An idle one must commit
// too, or its cursor falls behind. Any goroutine may call Commit, also after [Feed.Close].
//
// It fails with [ErrCursorLost] if another consumer has opened the cursor, or if it has been deleted.
func (c *Cursor) Commit(ctx context.Context, position Position) error {
	if position == (Position{}) {
		return invalid("the position is empty")
	}
	request := &pb.CommitRequest{Name: c.name, Generation: c.generation, Position: position.outer(c.prefix)}
	return c.db.call(ctx, c.db.clock(ctx), exchange{methodCommitCursor, writesOnce, request, new(pb.Cursor)})
}

// Cursors returns the cursors of the client's keyspace whose keys the user may read, ordered by name.
func (db *DB) Cursors(ctx context.Context) ([]CursorInfo, error) {
	c := db.clock(ctx)
	prefix, err := db.feedPrefix(ctx, c)
	if err != nil {
		return nil, err
	}
	all, err := db.listCursors(ctx, c)
	if err != nil {
		return nil, err
	}
	var infos []CursorInfo
	for _, stored := range all {
		if stored.Keyspace == db.keyspace {
			infos = append(infos, cursorInfoOf(stored, prefix))
		}
	}
	return infos, nil
}

func cursorInfoOf(stored *pb.Cursor, prefix []byte) CursorInfo {
	info := CursorInfo{
		Name:     stored.Name,
		Position: positionOf(stored.Position, prefix),
		Lag:      time.Duration(stored.LagMs) * time.Millisecond,
		MaxLag:   time.Duration(min(stored.MaxLagMs, math.MaxInt64/uint64(time.Millisecond))) * time.Millisecond,
		Expired:  stored.Expired,
	}
	for _, outer := range stored.Spans {
		span := Span{Start: bytes.TrimPrefix(outer.Start, prefix)}
		// An end without the prefix is that of the keyspace.
		if end, isInside := bytes.CutPrefix(outer.End, prefix); isInside {
			span.End = end
		}
		info.Spans = append(info.Spans, span)
	}
	return info
}

// DeleteCursor deletes a cursor, if it exists.
func (db *DB) DeleteCursor(ctx context.Context, name string) error {
	c := db.clock(ctx)
	if _, err := db.storedCursor(ctx, c, name); err != nil {
		return err
	}
	return db.call(ctx, c, exchange{methodDeleteCursor, writesOnce, &pb.DeleteRequest{Name: name}, new(pb.DeleteResponse)})
}

// storedCursor returns a cursor, or nil if there is none. It refuses that of another keyspace.
func (db *DB) storedCursor(ctx context.Context, c clock, name string) (*pb.Cursor, error) {
	all, err := db.listCursors(ctx, c)
	at := slices.IndexFunc(all, func(stored *pb.Cursor) bool { return stored.Name == name })
	if err != nil || at < 0 {
		return nil, err
	}
	if all[at].Keyspace != db.keyspace {
		return nil, invalid("the cursor %q follows the keys of another keyspace", name)
	}
	return all[at], nil
}

func (db *DB) listCursors(ctx context.Context, c clock) ([]*pb.Cursor, error) {
	response := new(pb.ListResponse)
	err := db.call(ctx, c, exchange{methodListCursors, reads, new(pb.ListRequest), response})
	return response.Cursors, err
}
