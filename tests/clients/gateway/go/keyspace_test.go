package gateway

import (
	"testing"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
)

func TestKeyspacesAreApart(t *testing.T) {
	outside, shop := plain(t), connect(t, cribwork.Config{Keyspace: "shop"})
	blog := connect(t, cribwork.Config{Keyspace: "blog"})
	feed := must(blog.Follow(blog.ctx, cribwork.FeedOptions{}))
	outside.put("a=1")
	shop.put("a=2")
	applied := must(blog.Apply(blog.ctx, cribwork.Add(blog.key("a"), 3)))
	expect(t, blog.pair(applied.Keys[0].Key, applied.Keys[0].Value), "a=3")
	outside.expectStored("a=1")
	shop.expectStored("a=2")
	expect(t, blog.show(blog.Snapshot().Scan(blog.ctx, cribwork.Span{})), "a=3")
	expect(t, blog.show(blog.Snapshot().Scan(blog.ctx, cribwork.Span{}, cribwork.Reverse())), "a=3")
	expect(t, blog.nextChanges(feed, 1), "a=3")

	runs := 0
	must(blog.write(func(tx *cribwork.Txn) {
		blog.show(tx.Scan(blog.ctx, cribwork.Span{}))
		tx.PutInt(blog.key("b"), 1)
		if runs++; runs == 1 {
			blog.put("c=1")
		}
		shop.put("c=1")
	}))
	expect(t, runs, 2)
}

func TestAnUnknownKeyspaceIsAnError(t *testing.T) {
	c := connect(t, cribwork.Config{Keyspace: "none"})
	_, err := c.Apply(c.ctx, cribwork.PutInt(c.key("a"), 1))
	expectError(t, err, cribwork.ErrKeyspaceNotFound)
	_, err = c.Follow(c.ctx, cribwork.FeedOptions{})
	expectError(t, err, cribwork.ErrKeyspaceNotFound)
	plain(t).expectStored("")
}
