// This program makes the calls that ../../driver.py describes, with the Go client.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
)

type settings struct {
	Endpoints, Certs string
	Timeout          float64
	NoProxy          bool `json:"no_proxy"`
}

type command struct {
	Call, Key, Receipt string
	Size               int
	Deadline, Cancel   float64
}

type result struct {
	Kind    string `json:"kind"`
	Message string `json:"message"`
	Value   int64  `json:"value"`
}

var kinds = map[error]string{
	context.Canceled:             "cancelled",
	context.DeadlineExceeded:     "timeout",
	cribwork.ErrClosed:           "closed",
	cribwork.ErrDenied:           "denied",
	cribwork.ErrHistoryDestroyed: "history destroyed",
	cribwork.ErrInvalid:          "invalid",
	cribwork.ErrNotInteger:       "not integer",
	cribwork.ErrOutcomeUnknown:   "unknown",
	cribwork.ErrUnsupported:      "unsupported",
}

func seconds(count float64) time.Duration { return time.Duration(count * float64(time.Second)) }

type driver struct {
	db   *cribwork.DB
	feed *cribwork.Feed
}

func (d *driver) increment(ctx context.Context, key []byte, c command) error {
	return d.db.Run(ctx, func(tx *cribwork.Txn) error {
		number, err := tx.GetInt(ctx, key)
		tx.PutInt(key, number+1)
		for part := range c.Size {
			tx.Put([]byte(c.Key+"/"+strconv.Itoa(part)), make([]byte, 64<<10))
		}
		return err
	})
}

func (d *driver) readAndPut(ctx context.Context, key []byte, count int) error {
	return d.db.Run(ctx, func(tx *cribwork.Txn) error {
		for range count {
			if _, err := tx.Get(ctx, key); err != nil {
				return err
			}
		}
		tx.PutInt(key, 1)
		return nil
	})
}

func (d *driver) add(ctx context.Context, key []byte, receipt string) (int64, error) {
	ops := []cribwork.Op{cribwork.Add(key, 1)}
	if receipt != "" {
		ops = append(ops, cribwork.Receipt([]byte(receipt)))
	}
	applied, err := d.db.Apply(ctx, ops...)
	if err != nil {
		return 0, err
	}
	state, err := applied.State(key)
	if err != nil {
		return 0, err
	}
	return cribwork.Int(state.Value)
}

func (d *driver) swap(ctx context.Context, key []byte) error {
	old, err := d.db.Snapshot().Get(ctx, key)
	if err == nil {
		_, err = d.db.Apply(ctx, cribwork.IfEquals(key, old), cribwork.PutInt(key, 1))
	}
	return err
}

func (d *driver) next(ctx context.Context) (int64, error) {
	event, err := d.feed.Next(ctx)
	if event.Change == nil {
		return 0, err
	}
	return 1, err
}

func (d *driver) resume(ctx context.Context, key []byte) error {
	d.feed.Close()
	after, err := cribwork.ParsePosition(d.feed.Position().String())
	if err == nil {
		d.feed, err = d.db.Follow(ctx, cribwork.FeedOptions{Spans: []cribwork.Span{cribwork.Prefix(key)}, After: after})
	}
	return err
}

func (d *driver) call(ctx context.Context, c command) (value int64, err error) {
	key := []byte(c.Key)
	switch c.Call {
	case "get":
		return d.db.Snapshot().GetInt(ctx, key)
	case "add":
		return d.add(ctx, key, c.Receipt)
	case "increment":
		err = d.increment(ctx, key, c)
	case "read and put":
		err = d.readAndPut(ctx, key, c.Size)
	case "swap":
		err = d.swap(ctx, key)
	case "follow":
		d.feed, err = d.db.Follow(ctx, cribwork.FeedOptions{Spans: []cribwork.Span{cribwork.Prefix(key)}})
	case "next":
		return d.next(ctx)
	case "resume":
		err = d.resume(ctx, key)
	case "chdir":
		err = os.Chdir(c.Key)
	case "close":
		d.db.Close()
	default:
		log.Fatal("no such call: ", c.Call)
	}
	return 0, err
}

func (d *driver) run(c command) result {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if c.Cancel > 0 {
		defer time.AfterFunc(seconds(c.Cancel), cancel).Stop()
	}
	if c.Deadline > 0 {
		var end context.CancelFunc
		ctx, end = context.WithTimeout(ctx, seconds(c.Deadline))
		defer end()
	}
	value, err := d.call(ctx, c)
	if err == nil {
		return result{Kind: "ok", Value: value}
	}
	for kind, name := range kinds {
		if errors.Is(err, kind) {
			return result{Kind: name, Message: err.Error()}
		}
	}
	return result{Kind: "error", Message: err.Error()}
}

func open(text string) (*cribwork.DB, error) {
	var s settings
	if err := json.Unmarshal([]byte(text), &s); err != nil {
		return nil, err
	}
	config := cribwork.Config{Endpoints: strings.Split(s.Endpoints, ","), Timeout: seconds(s.Timeout), NoProxy: s.NoProxy}
	if s.Certs != "" {
		var err error
		if config.TLS, err = cribwork.LoadTLS(s.Certs, "root"); err != nil {
			return nil, err
		}
	}
	return cribwork.Open(config)
}

func main() {
	db, err := open(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	d := driver{db: db}
	for commands := json.NewDecoder(os.Stdin); commands.More(); {
		var c command
		if err := commands.Decode(&c); err != nil {
			log.Fatal(err)
		}
		if err := json.NewEncoder(os.Stdout).Encode(d.run(c)); err != nil {
			log.Fatal(err)
		}
	}
}
