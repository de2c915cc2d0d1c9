// Uses every public call of the Go client of 9ea0644. Later clients must compile and run it as it is.
//
// Usage: program ENDPOINTS CERTS NAME
//
// NAME is an empty keyspace, and no key outside it starts with NAME/. CERTS has the users root and reader.
package main

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"iter"
	"math"
	"os"
	"reflect"
	"strings"
	"time"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
	"cribwork.invalid/cribwork.git/clients/go/tuple"
)

const timeout = 4 * cribwork.DefaultTimeout

var (
	endpoints, certs, name = strings.Split(os.Args[1], ","), os.Args[2], os.Args[3]

	ctx                      = context.Background()
	everything               = cribwork.Prefix(key(""))
	a, b, c, d, e, text      = key("a"), key("b"), key("c"), key("d"), key("e"), key("text")
	absent, count, high, low = key("absent"), key("count"), key("high"), key("low")
)

// The rows after the first transaction, and after the second.
const first, second = "a=100 b=0 c=\x00\xff d= text=é", "a=70 b=30 d= e=5 text=é"

func key(rest string) []byte { return []byte(name + "/" + rest) }

func short(key []byte) string { return strings.TrimPrefix(string(key), name+"/") }

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func errorOf[T any](_ T, err error) error { return err }

func same[T any](found, expected T) {
	if !reflect.DeepEqual(found, expected) {
		panic(fmt.Sprintf("found %#v, expected %#v", found, expected))
	}
}

// fails requires an error of this kind and code.
func fails(err, kind error, code string) *cribwork.Error {
	var found *cribwork.Error
	if !errors.Is(err, kind) || !errors.As(err, &found) || errors.Is(err, cribwork.ErrOutcomeUnknown) {
		panic(fmt.Sprintf("found the error %v, expected %v", err, kind))
	}
	same(found.Code, code)
	same(errors.Is(found.Unwrap(), kind), true)
	same(found.Message != "" && strings.Contains(found.Error(), found.Message), true)
	return found
}

func listed(rows iter.Seq2[cribwork.Row, error]) string {
	var pairs []string
	for row, err := range rows {
		check(err)
		pairs = append(pairs, short(row.Key)+"="+string(row.Value))
	}
	return strings.Join(pairs, " ")
}

func useTuples() {
	elements := tuple.Tuple{nil, []byte{0}, "é", tuple.Tuple{int64(1), nil}, int64(-1), int64(256), 1.5, true, tuple.UUID{15: 1}}
	packed := tuple.Pack(elements...)
	same(hex.EncodeToString(packed), fmt.Sprintf("000100ff0002c3a90005150100ff0013fe16010021bff80000000000002730%032x", 1))
	same(must(tuple.Unpack(packed)), elements)
	same(errors.Is(errorOf(tuple.Unpack([]byte("\x02unfinished"))), tuple.ErrMalformed), true)
	nested := func(depth int) []byte { return []byte(strings.Repeat("\x05", depth) + strings.Repeat("\x00", depth)) }
	must(tuple.Unpack(nested(tuple.DepthMax - 1)))
	same(errors.Is(errorOf(tuple.Unpack(nested(tuple.DepthMax+1))), tuple.ErrMalformed), true)
	same(tuple.Span("a"), cribwork.Span{Start: []byte("\x02a\x00\x00"), End: []byte("\x02a\x00\xff")})
}

func useValues() {
	same(cribwork.Prefix([]byte("ab")), cribwork.Span{Start: []byte("ab"), End: []byte("ac")})
	same([]int64{must(cribwork.Int([]byte("-3"))), must(cribwork.Int(nil))}, []int64{-3, 0})
	fails(errorOf(cribwork.Int([]byte("three"))), cribwork.ErrNotInteger, "CW-ONESHOT-NOT-INTEGER")
	position := must(cribwork.ParsePosition("9@7/8/6b"))
	same([]uint64{position.Timestamp, position.Cluster}, []uint64{9, 7})
	same(position.String(), "9@7/8/6b")
	var parsed cribwork.Position
	check(parsed.UnmarshalText(must(position.MarshalText())))
	same(parsed == position, true)
	fails(errorOf(cribwork.ParsePosition("tomorrow")), cribwork.ErrInvalid, "CW-CLIENT-INVALID")
}

// transactions returns a timestamp between its two transactions, and the commit timestamp of the second.
func transactions(db *cribwork.DB) (before, committed uint64) {
	check(db.Run(ctx, func(tx *cribwork.Txn) error {
		tx.PutInt(a, 100)
		tx.Put(b, []byte("0"))
		tx.Put(c, []byte("\x00\xff"))
		tx.Put(d, nil)
		tx.Put(text, []byte("é"))
		return nil
	}))
	before = must(db.Snapshot().Timestamp(ctx))
	span := cribwork.Span{Start: a, End: text}
	lastKeys := []cribwork.ScanOption{cribwork.Limit(2), cribwork.Reverse(), cribwork.KeysOnly()}
	var last *cribwork.Txn
	check(db.Run(ctx, func(tx *cribwork.Txn) error {
		last = tx
		same(must(tx.Get(ctx, c)), []byte("\x00\xff"))
		same(must(tx.GetInt(ctx, a)), 100)
		tx.Add(a, -30)
		tx.Add(b, 30)
		tx.Delete(c)
		tx.PutInt(e, 1)
		tx.Max(e, 9)
		tx.Min(e, 5)
		same(must(tx.GetMany(ctx, a, c, e)), [][]byte{[]byte("70"), nil, []byte("5")})
		same(listed(tx.Scan(ctx, everything)), second)
		same(listed(tx.Scan(ctx, span, lastKeys...)), "e= d=")
		return nil
	}))
	old, now := db.SnapshotAt(before), db.SnapshotAt(last.CommitTimestamp())
	same(listed(old.Scan(ctx, everything)), first)
	same(must(old.Timestamp(ctx)), before)
	same(listed(now.Scan(ctx, everything)), second)
	same(listed(now.Scan(ctx, span, lastKeys...)), "e= d=")
	same([][]byte{must(now.Get(ctx, d)), must(now.Get(ctx, c))}, [][]byte{{}, nil})
	same([]int64{must(now.GetInt(ctx, b)), must(now.GetInt(ctx, c))}, []int64{30, 0})
	same(must(now.GetMany(ctx, b, absent, a)), [][]byte{[]byte("30"), nil, []byte("70")})
	return before, last.CommitTimestamp()
}

func nextChange(feed *cribwork.Feed) *cribwork.Change {
	for {
		event := must(feed.Next(ctx))
		same(event.Position, feed.Position())
		if event.Change != nil {
			return event.Change
		}
	}
}

func feeds(db *cribwork.DB, before, committed uint64) {
	options := cribwork.FeedOptions{Spans: []cribwork.Span{everything}, After: cribwork.Position{Timestamp: before}}
	feed := must(db.Follow(ctx, options))
	changes := []*cribwork.Change{nextChange(feed), nextChange(feed)}
	options.After = must(cribwork.ParsePosition(feed.Position().String()))
	feed.Close()
	fails(errorOf(feed.Next(ctx)), cribwork.ErrClosed, "CW-CLIENT-FINISHED")

	feed = must(db.Follow(ctx, options))
	defer feed.Close()
	var found []string
	for _, change := range append(changes, nextChange(feed), nextChange(feed)) {
		same(change.CommitTimestamp, committed)
		same(0 < change.StartTimestamp && change.StartTimestamp < committed, true)
		found = append(found, fmt.Sprintf("%s=%s %t %t", short(change.Key), change.Value, change.Value == nil, change.Last))
	}
	same(found, []string{"a=70 false false", "b=30 false false", "c= true false", "e=5 false true"})
	checkpoint := must(feed.Next(ctx))
	same(checkpoint.Change, nil)

	options.After = cribwork.Position{Timestamp: checkpoint.Position.Timestamp, Cluster: checkpoint.Position.Cluster ^ 1}
	foreign, err := db.Follow(ctx, options)
	if err == nil {
		defer foreign.Close()
		_, err = foreign.Next(ctx)
	}
	fails(err, cribwork.ErrHistoryDestroyed, "CW-FEED-HISTORY-DESTROYED")
}

func oneShots(db *cribwork.DB) {
	visit := []cribwork.Op{
		cribwork.Receipt(key("receipt")),
		cribwork.IfEquals(a, []byte("70")), cribwork.IfAbsent(absent), cribwork.IfAtLeast(b, 30), cribwork.IfAtMost(b, 30),
		cribwork.Add(count, 2), cribwork.Min(low, -4), cribwork.Max(high, 4),
		cribwork.Put(c, []byte("again")), cribwork.PutInt(e, 6), cribwork.Delete(d),
		cribwork.Get(c), cribwork.Get(d), cribwork.Get(e),
	}
	applied, again := must(db.Apply(ctx, visit...)), must(db.Apply(ctx, visit...))
	version := applied.CommitTimestamp
	same(applied.Keys, []cribwork.KeyState{
		{Key: c, Value: []byte("again"), Version: version},
		{Key: count, Value: []byte("2"), Version: version},
		{Key: d},
		{Key: e, Value: []byte("6"), Version: version},
		{Key: high, Value: []byte("4"), Version: version},
		{Key: low, Value: []byte("-4"), Version: version},
	})
	same([]any{applied.Repeated, again.Repeated, again.CommitTimestamp}, []any{false, true, version})
	// The release returns no keys for a repeat. A later client may return those of the first call.
	if len(again.Keys) > 0 {
		same(again.Keys, applied.Keys)
	}

	once := []cribwork.Op{cribwork.IfAbsent(absent), cribwork.IfVersion(count, version), cribwork.Add(count, 1)}
	version = must(db.Apply(ctx, once...)).CommitTimestamp
	var unmet *cribwork.UnmetError
	same(errors.As(errorOf(db.Apply(ctx, once...)), &unmet), true)
	same([]any{unmet.Condition, unmet.Repeated, strings.Contains(unmet.Error(), string(count))}, []any{1, false, true})
	same(unmet.Found, cribwork.KeyState{Key: count, Value: []byte("3"), Version: version})

	fails(errorOf(db.Apply(ctx, cribwork.Add(text, 1))), cribwork.ErrNotInteger, "CW-ONESHOT-NOT-INTEGER")
	fails(errorOf(db.Apply(ctx, cribwork.Add(a, math.MaxInt64))), cribwork.ErrOverflow, "CW-ONESHOT-OVERFLOW")
	fails(errorOf(db.Apply(ctx)), cribwork.ErrInvalid, "CW-CLIENT-INVALID")
}

func failures(db *cribwork.DB) {
	var seen []int64
	check(db.Run(ctx, func(tx *cribwork.Txn) error {
		if seen = append(seen, must(tx.GetInt(ctx, a))); len(seen) == 1 {
			must(db.Apply(ctx, cribwork.Add(a, 1)))
		}
		tx.PutInt(a, 2*seen[len(seen)-1])
		return nil
	}))
	same(seen, []int64{70, 71})
	givenUp := errors.New("given up")
	same(db.Run(ctx, func(tx *cribwork.Txn) error {
		tx.PutInt(a, 0)
		return givenUp
	}), givenUp)
	same(must(db.Snapshot().GetInt(ctx, a)), 142)
	late, cancel := context.WithDeadline(ctx, time.Now())
	defer cancel()
	fails(errorOf(db.Snapshot().Get(late, a)), context.DeadlineExceeded, "CW-CLIENT-TIMEOUT")
}

// open returns a client of a keyspace. Without a user, it connects in plaintext.
func open(keyspace, user string) *cribwork.DB {
	config := cribwork.Config{Endpoints: endpoints, Keyspace: keyspace, Timeout: timeout}
	if user != "" {
		config.TLS = must(cribwork.LoadTLS(certs, user))
	}
	return must(cribwork.Open(config))
}

func connections() {
	db, room := open(name, ""), tuple.Pack("room", 9)
	feed := must(db.Follow(ctx, cribwork.FeedOptions{}))
	must(db.Apply(ctx, cribwork.Put(room, []byte("taken"))))
	same(listed(db.Snapshot().Scan(ctx, cribwork.Span{})), string(room)+"=taken")
	same(nextChange(feed).Key, room)
	fails(errorOf(db.SnapshotAt(1).Get(ctx, a)), cribwork.ErrTooOld, "CW-TXN-TOO-OLD")
	db.Close()
	fails(errorOf(db.Snapshot().Get(ctx, a)), cribwork.ErrClosed, "CW-CLIENT-FINISHED")

	lost, reader := open("absent", "root"), open("", "reader")
	defer lost.Close()
	defer reader.Close()
	fails(errorOf(lost.Snapshot().Get(ctx, a)), cribwork.ErrKeyspaceNotFound, "CW-KEYSPACE-NOT-FOUND")
	same(must(reader.Snapshot().Get(ctx, []byte("public/absent"))), nil)
	same(fails(errorOf(reader.Snapshot().Get(ctx, a)), cribwork.ErrDenied, "CW-AUTH-DENIED").Hint != "", true)
}

func main() {
	useTuples()
	useValues()
	db := open("", "")
	defer db.Close()
	before, committed := transactions(db)
	feeds(db, before, committed)
	oneShots(db)
	failures(db)
	connections()
	fmt.Println("all parts have passed")
}
