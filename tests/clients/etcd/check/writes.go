// Writes through one client with clientv3's default settings, counting every error that it returns.

package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

const writesInFlight = 3

type writesReport struct {
	Operations int `json:"operations"`
	// Errors counts the failed writes by their text.
	Errors map[string]int `json:"errors"`
	// GapMs is the longest time in which no write succeeded.
	GapMs int64 `json:"gap_ms"`
}

// writes runs until its input is closed, and prints one line of JSON.
func writes(arguments []string) error {
	flags := flag.NewFlagSet("writes", flag.ContinueOnError)
	endpoints := flags.String("endpoints", "", "the nodes, separated by commas")
	timeout := flags.Duration("timeout", patience, "the limit of one write")
	if err := parse(flags, arguments, "endpoints"); err != nil {
		return err
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(*endpoints, ","), Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithNoProxy()}})
	if err != nil {
		return err
	}
	defer client.Close()
	var mutex sync.Mutex
	result, last := writesReport{Errors: map[string]int{}}, time.Now()
	record := func(err error) {
		mutex.Lock()
		defer mutex.Unlock()
		result.GapMs = max(result.GapMs, time.Since(last).Milliseconds())
		if err != nil {
			result.Errors[err.Error()]++
			return
		}
		result.Operations, last = result.Operations+1, time.Now()
	}
	running, end := context.WithCancel(context.Background())
	var workers sync.WaitGroup
	for worker := range writesInFlight {
		workers.Go(func() {
			for running.Err() == nil {
				ctx, cancel := context.WithTimeout(context.Background(), *timeout)
				_, err := client.Put(ctx, fmt.Sprint("writes/", worker), "value")
				cancel()
				record(err)
			}
		})
	}
	_, _ = io.Copy(io.Discard, os.Stdin)
	end()
	workers.Wait()
	return json.NewEncoder(os.Stdout).Encode(result)
}
