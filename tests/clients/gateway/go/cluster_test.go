// These tests use the clusters that ../test_go.py starts. It passes the flags.
package gateway

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"iter"
	"strings"
	"testing"
	"time"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
)

// patience is the time after which a call counts as hung.
const patience = 2 * time.Minute

var (
	endpointsFlag = flag.String("endpoints", "", "the addresses of the nodes")
	binaryFlag    = flag.String("binary", "", "the cribwork command")
	pidFlag       = flag.Int("pid", 0, "the process of the first node")
	certsFlag     = flag.String("certs", "", "the certificates of a cluster with TLS")
	foreignFlag   = flag.String("foreign-certs", "", "certificates from other authorities")
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func endpoints() []string { return strings.Split(*endpointsFlag, ",") }

// client has keys of its own test.
type client struct {
	*cribwork.DB
	t   *testing.T
	ctx context.Context
}

func connect(t *testing.T, config cribwork.Config) client {
	if config.Endpoints == nil {
		config.Endpoints = endpoints()
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	c := client{must(cribwork.Open(config)), t, ctx}
	t.Cleanup(cancel)
	t.Cleanup(c.Close)
	return c
}

func plain(t *testing.T) client { return connect(t, cribwork.Config{}) }

func (c client) key(name string) []byte { return []byte(c.t.Name() + ":" + name) }
func (c client) all() cribwork.Span     { return cribwork.Prefix(c.key("")) }

func (c client) span(start, end string) cribwork.Span {
	return cribwork.Span{Start: c.key(start), End: c.key(end)}
}

// write commits the changes that fn makes, and returns their timestamp.
func (c client) write(fn func(tx *cribwork.Txn)) (uint64, error) {
	var last *cribwork.Txn
	err := c.Run(c.ctx, func(tx *cribwork.Txn) error {
		last = tx
		fn(tx)
		return nil
	})
	return last.CommitTimestamp(), err
}

// put commits pairs such as "a=1 b=2".
func (c client) put(pairs string) uint64 {
	return must(c.write(func(tx *cribwork.Txn) {
		for _, pair := range strings.Fields(pairs) {
			name, value, _ := strings.Cut(pair, "=")
			tx.Put(c.key(name), []byte(value))
		}
	}))
}

func (c client) pair(key, value []byte) string {
	return fmt.Sprintf("%s=%s", strings.TrimPrefix(string(key), string(c.key(""))), value)
}

// show is the reverse of put.
func (c client) show(rows iter.Seq2[cribwork.Row, error]) string {
	var pairs []string
	for row, err := range rows {
		pairs = append(pairs, c.pair(must(row, err).Key, row.Value))
	}
	return strings.Join(pairs, " ")
}

func (c client) expectStored(pairs string) {
	c.t.Helper()
	expect(c.t, c.show(c.Snapshot().Scan(c.ctx, c.all())), pairs)
}

func expect[T comparable](t *testing.T, found, wanted T) {
	t.Helper()
	if found != wanted {
		t.Fatalf("found %v, wanted %v", found, wanted)
	}
}

func expectError(t *testing.T, err, kind error) {
	t.Helper()
	if !errors.Is(err, kind) {
		t.Fatalf("found the error %.500v, wanted %v", err, kind)
	}
}
