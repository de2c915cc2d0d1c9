package gateway

import (
	"context"
	"crypto/tls"
	"errors"
	"testing"
	"time"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
)

// The cluster of these tests requires TLS. Its user "app" may write below "own/", read below "shared/", and write all of
// the keyspace "shop".

func as(t *testing.T, user, keyspace string) client {
	return connect(t, cribwork.Config{TLS: must(cribwork.LoadTLS(*certsFlag, user)), Keyspace: keyspace})
}

func TestSecureRightsApplyToEveryCall(t *testing.T) {
	root, app := as(t, "root", ""), as(t, "app", "")
	own, shared, secret := []byte("own/a"), []byte("shared/a"), []byte("secret/a")
	must(root.Apply(root.ctx, cribwork.PutInt(shared, 7), cribwork.PutInt(secret, 8)))
	feed := must(app.Follow(app.ctx, cribwork.FeedOptions{Spans: []cribwork.Span{cribwork.Prefix([]byte("own/"))}}))

	_, err := app.Snapshot().GetMany(app.ctx, own, secret)
	expectError(t, err, cribwork.ErrDenied)
	var scanned error
	for _, scanned = range app.Snapshot().Scan(app.ctx, cribwork.Span{}) {
		break
	}
	expectError(t, scanned, cribwork.ErrDenied)
	_, err = app.write(func(tx *cribwork.Txn) {
		tx.PutInt(own, 1)
		tx.PutInt(shared, 1)
	})
	expectError(t, err, cribwork.ErrDenied)
	_, err = app.Apply(app.ctx, cribwork.Delete(shared))
	expectError(t, err, cribwork.ErrDenied)
	_, err = app.Follow(app.ctx, cribwork.FeedOptions{})
	expectError(t, err, cribwork.ErrDenied)

	expect(t, string(must(app.Apply(app.ctx, cribwork.Get(shared))).Keys[0].Value), "7")
	expectError(t, app.Run(app.ctx, func(tx *cribwork.Txn) error {
		value, err := tx.Get(app.ctx, shared)
		tx.Put(own, value)
		return err
	}), nil)
	expect(t, app.nextChanges(feed, 1), "own/a=7")
}

func TestSecureRightsKnowKeyspaces(t *testing.T) {
	shop, blog := as(t, "app", "shop"), as(t, "app", "blog")
	feed := must(shop.Follow(shop.ctx, cribwork.FeedOptions{}))
	shop.put("a=1")
	expect(t, shop.nextChanges(feed, 1), "a=1")
	_, err := blog.write(func(tx *cribwork.Txn) { tx.PutInt([]byte("own/a"), 1) })
	expectError(t, err, cribwork.ErrDenied)
}

func TestSecureHandshakesThatFailChangeNothing(t *testing.T) {
	foreign, trusted := must(cribwork.LoadTLS(*foreignFlag, "root")), must(cribwork.LoadTLS(*certsFlag, "anonymous"))
	impostor := foreign.Clone()
	impostor.RootCAs = trusted.RootCAs
	for name, config := range map[string]*tls.Config{"foreign node": foreign, "foreign user": impostor} {
		c := connect(t, cribwork.Config{TLS: config})
		ctx, cancel := context.WithTimeout(c.ctx, time.Second)
		defer cancel()
		_, err := c.Apply(ctx, cribwork.PutInt(c.key("a"), 1))
		t.Log(name, err)
		expectError(t, err, context.DeadlineExceeded)
	}
	c := plain(t)
	_, err := c.Apply(c.ctx, cribwork.PutInt(c.key("a"), 1))
	var refusal *cribwork.Error
	expect(t, errors.As(err, &refusal), true)
	expect(t, refusal.Code, "CW-TLS-REQUIRED")
	as(t, "root", "").expectStored("")
}
