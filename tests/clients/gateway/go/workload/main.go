// Workload runs a bank and a write-skew test through the Go client, and follows their changes in the feed.
//
//	workload -endpoints HOST:PORT,... [-workers N] [-prefix PREFIX] [-certs-dir DIRECTORY [-user NAME]]
//
// It prints "ops N" as transactions commit. At SIGTERM or SIGINT it finishes them, checks the outcome of each, and prints
// a summary as one line of JSON. The exit status is 2 after an anomaly, and 1 if the run or its checks have failed.
//
// The prefix must have no keys. Those of the run continue with account/00 to account/31, op/WORKER/NUMBER, and shift/0/
// to shift/3/.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
)

const (
	progressInterval = 200 * time.Millisecond
	// patience is for each transaction, and for the final checks.
	patience = time.Minute
)

func main() {
	endpoints := flag.String("endpoints", "", "the addresses of nodes, or of a load balancer")
	workers := flag.Int("workers", 4, "transactions in flight")
	prefix := flag.String("prefix", "workload/", "the start of every key")
	certs := flag.String("certs-dir", "", "the certificates, for TLS")
	user := flag.String("user", "root", "whose certificate to use")
	flag.Parse()
	fmt.Println("ops", 0)
	config, j := cribwork.Config{Endpoints: strings.Split(*endpoints, ","), Timeout: patience}, new(journal)
	var err error
	if *certs != "" {
		config.TLS, err = cribwork.LoadTLS(*certs, *user)
	}
	if err == nil {
		err = run(config, *workers, layout(*prefix), j)
	}
	summary := j.summary(err)
	if err = errors.Join(err, json.NewEncoder(os.Stdout).Encode(summary)); len(summary.Anomalies) > 0 {
		os.Exit(2)
	} else if err != nil {
		os.Exit(1)
	}
}

func run(config cribwork.Config, workers int, keys layout, j *journal) error {
	stop, release := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer release()
	db, err := cribwork.Open(config)
	if err != nil {
		return err
	}
	defer db.Close()
	ctx := context.Background()
	feed, err := db.Follow(ctx, cribwork.FeedOptions{Spans: []cribwork.Span{keys.span("")}})
	if err != nil {
		return fmt.Errorf("opening the feed: %w", err)
	}
	if err := setUp(ctx, db, keys); err != nil {
		return fmt.Errorf("creating the accounts: %w", err)
	}
	f := newFollower(keys, j)
	followed := make(chan error, 1)
	go func() { followed <- f.follow(ctx, feed) }()

	var group sync.WaitGroup
	failures := make([]error, workers)
	for number := range workers {
		group.Add(1)
		go func() {
			defer group.Done()
			w := worker{db: db, keys: keys, journal: j, number: number}
			failures[number] = w.run(ctx, stop)
		}()
	}
	reportProgress(stop, j)
	group.Wait()
	if j.committed() == 0 {
		failures = append(failures, errors.New("no transaction has committed"))
	}
	return errors.Join(append(failures, finish(ctx, db, f, followed))...)
}

func reportProgress(stop context.Context, j *journal) {
	ticks := time.Tick(progressInterval)
	for printed := 0; stop.Err() == nil; <-ticks {
		if committed := j.committed(); committed > printed {
			printed = committed
			fmt.Println("ops", committed)
		}
	}
}

// finish stops the feed at a checkpoint after all transactions, and judges the snapshot at that checkpoint.
func finish(ctx context.Context, db *cribwork.DB, f *follower, followed <-chan error) error {
	now, err := db.Snapshot().Timestamp(ctx)
	if err != nil {
		return err
	}
	f.until.Store(now)
	select {
	case err = <-followed:
	case <-time.After(patience):
		err = errors.New("it has not caught up")
	}
	if err != nil {
		return fmt.Errorf("the feed: %w", err)
	}
	stored, err := readAll(ctx, db.SnapshotAt(f.checkpoint), f.keys, "")
	if err != nil {
		return fmt.Errorf("the final scan: %w", err)
	}
	judge(f, stored)
	return nil
}
