package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
)

// follower rebuilds the keys from the feed, and checks the invariants after every transaction.
type follower struct {
	keys    layout
	journal *journal
	// It returns at the first checkpoint that reaches until, once that is not 0.
	until      atomic.Uint64
	checkpoint uint64
	previous   cribwork.Change
	// current has the accounts and the shifts, and records the keys of the operations.
	current, records state
	commitTS         map[string]uint64
}

func newFollower(keys layout, j *journal) *follower {
	return &follower{
		keys: keys, journal: j, previous: cribwork.Change{Last: true},
		current: state{}, records: state{}, commitTS: map[string]uint64{},
	}
}

func (f *follower) follow(ctx context.Context, feed *cribwork.Feed) error {
	for {
		event, err := feed.Next(ctx)
		if errors.Is(err, context.DeadlineExceeded) {
			continue
		}
		if err == nil {
			err = f.accept(event)
		}
		if until := f.until.Load(); err != nil || until != 0 && f.checkpoint >= until && event.Change == nil {
			return err
		}
	}
}

func (f *follower) accept(event cribwork.Event) error {
	c, p := event.Change, f.previous
	if c == nil {
		if !p.Last || event.Position.Timestamp < max(f.checkpoint, p.CommitTimestamp) {
			f.journal.anomaly("the feed's checkpoint %s is out of order", event.Position)
		}
		f.checkpoint = event.Position.Timestamp
		return nil
	}
	order := cmp.Or(cmp.Compare(c.CommitTimestamp, p.CommitTimestamp), cmp.Compare(c.StartTimestamp, p.StartTimestamp))
	if cmp.Or(order, bytes.Compare(c.Key, p.Key)) <= 0 || c.CommitTimestamp <= f.checkpoint || p.Last == (order == 0) {
		f.journal.anomaly("the feed's change of %q at %d is out of order", c.Key, c.CommitTimestamp)
	}
	f.previous = *c
	f.journal.update(func(s *summary) { s.FeedChanges++ })

	name, target := f.keys.name(c.Key), f.current
	if strings.HasPrefix(name, "op/") {
		target, f.commitTS[name] = f.records, c.CommitTimestamp
	}
	var err error
	if c.Value == nil {
		delete(target, name)
	} else {
		target[name], err = numberOf(name, c.Value)
	}
	if c.Last {
		f.current.check(f.journal, fmt.Sprint("the feed at ", c.CommitTimestamp))
	}
	return err
}
