package gateway

import (
	"strings"
	"testing"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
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
