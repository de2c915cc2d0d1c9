package gateway

import (
	"fmt"
	"strings"
	"testing"
	"time"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
	"cribwork.invalid/cribwork.git/clients/go/tuple"
)

func (c client) follow(after cribwork.Position) *cribwork.Feed {
	return must(c.Follow(c.ctx, cribwork.FeedOptions{Spans: []cribwork.Span{c.all()}, After: after}))
}

// nextChanges skips checkpoints.
func (c client) nextChanges(feed *cribwork.Feed, count int) string {
	var pairs []string
	for len(pairs) < count {
		if change := must(feed.Next(c.ctx)).Change; change != nil && change.Value == nil {
			pairs = append(pairs, c.pair(change.Key, []byte("deleted")))
		} else if change != nil {
			pairs = append(pairs, c.pair(change.Key, change.Value))
		}
	}
	return strings.Join(pairs, " ")
}

func TestFeedsResumeAfterAnyChange(t *testing.T) {
	for name, keyspace := range map[string]string{"outside": "", "keyspace": "shop"} {
		t.Run(name, func(t *testing.T) {
			c := connect(t, cribwork.Config{Keyspace: keyspace})
			c.put("a=0")
			feed := c.follow(cribwork.Position{})
			expect(t, c.show(c.SnapshotAt(feed.Position().Timestamp).Scan(c.ctx, c.all())), "a=0")
			c.put("a=1 b= c=3")
			must(c.Apply(c.ctx, cribwork.Delete(c.key("a")), cribwork.PutInt([]byte("unselected"), 1)))
			c.put("d=4")
			for _, wanted := range []string{"a=1", "b=", "c=3", "a=deleted", "d=4"} {
				expect(t, c.nextChanges(feed, 1), wanted)
				feed.Close()
				feed = c.follow(must(cribwork.ParsePosition(feed.Position().String())))
			}
		})
	}
}

func TestAnotherClustersPositionIsRefused(t *testing.T) {
	c := plain(t)
	position := c.follow(cribwork.Position{}).Position()
	position.Cluster++
	_, err := c.follow(position).Next(c.ctx)
	expectError(t, err, cribwork.ErrHistoryDestroyed)
}

func TestAFeedFollowsOneTupleKey(t *testing.T) {
	c := plain(t)
	key := tuple.Pack(t.Name(), 48)
	feed := must(c.Follow(c.ctx, cribwork.FeedOptions{Spans: []cribwork.Span{cribwork.KeySpan(key)}}))
	must(c.Apply(c.ctx, cribwork.PutInt(tuple.Pack(t.Name(), 48, nil), 1), cribwork.PutInt(tuple.Pack(t.Name(), 47), 2)))
	must(c.Apply(c.ctx, cribwork.PutInt(key, 3)))
	expect(t, c.nextChanges(feed, 1), string(key)+"=3")
}

func TestACursorResumesAtItsLastCommit(t *testing.T) {
	for name, keyspace := range map[string]string{"outside": "", "keyspace": "shop"} {
		t.Run(name, func(t *testing.T) {
			c := connect(t, cribwork.Config{Keyspace: keyspace})
			first := must(c.OpenCursor(c.ctx, name, cribwork.CursorOptions{Spans: []cribwork.Span{c.all()}, MaxLag: time.Hour}))
			c.put("a=1 b=2")
			must(c.Apply(c.ctx, cribwork.PutInt([]byte("unselected"), 1)))
			c.put("c=3")
			expect(t, c.nextChanges(first.Feed, 1), "a=1")
			expectError(t, first.Commit(c.ctx, first.Position()), nil)
			expect(t, c.nextChanges(first.Feed, 1), "b=2")

			second := must(c.OpenCursor(c.ctx, name, cribwork.CursorOptions{}))
			expectError(t, first.Commit(c.ctx, first.Position()), cribwork.ErrCursorLost)
			expect(t, c.nextChanges(second.Feed, 2), "b=2 c=3")
			listed := must(c.Cursors(c.ctx))
			expect(t, len(listed), 1)
			expect(t, fmt.Sprint(listed[0].Name, listed[0].Spans, listed[0].MaxLag), fmt.Sprint(name, []cribwork.Span{c.all()}, time.Hour))

			other := connect(t, cribwork.Config{Keyspace: "blog"})
			_, err := other.OpenCursor(c.ctx, name, cribwork.CursorOptions{Reset: true})
			expectError(t, err, cribwork.ErrInvalid)
			expectError(t, other.DeleteCursor(c.ctx, name), cribwork.ErrInvalid)
			expectError(t, c.DeleteCursor(c.ctx, name), nil)
			expectError(t, second.Commit(c.ctx, second.Position()), cribwork.ErrCursorLost)
		})
	}
}

func TestANewCursorStartsOnlyAtAPositionOfItsCluster(t *testing.T) {
	c := plain(t)
	options := cribwork.CursorOptions{Spans: []cribwork.Span{c.all()}, After: c.follow(cribwork.Position{}).Position()}
	c.put("a=1")
	expect(t, c.nextChanges(must(c.OpenCursor(c.ctx, "own", options)).Feed, 1), "a=1")
	expectError(t, c.DeleteCursor(c.ctx, "own"), nil)
	options.After.Cluster++
	_, err := c.OpenCursor(c.ctx, "foreign", options)
	expectError(t, err, cribwork.ErrHistoryDestroyed)
	expect(t, len(must(c.Cursors(c.ctx))), 0)
}
