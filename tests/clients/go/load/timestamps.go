package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"cribwork/tests/clients/go/internal/client"
)

// timestamps reports the most CPU time that one thread of the node used during one request.
func timestamps(o options) (*report, error) {
	store, err := client.ConnectTxn(o.endpoints, nil)
	if err != nil {
		return nil, err
	}
	var worst time.Duration
	o.workers, o.valueBytes = 1, 0
	result, err := drive(o, func(ctx context.Context, _ *rand.ChaCha8) (int, error) {
		before := threadTimes(o.pid)
		if len(before) == 0 {
			return 0, fmt.Errorf("there are no scheduler statistics of process %d", o.pid)
		}
		begun := time.Now()
		_, err := store.GetTimestamp(ctx)
		// A thread may also have run while the statistics were read, which delayed no request.
		if latency := time.Since(begun); latency > worst {
			for thread, used := range threadTimes(o.pid) {
				worst = max(worst, min(latency, used-before[thread]))
			}
		}
		return 1, err
	})
	result.CPUWaitMs = milliseconds(worst)
	return result, err
}

// threadTimes returns the CPU time of each thread of a process.
func threadTimes(pid int) map[string]time.Duration {
	times := make(map[string]time.Duration)
	paths, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid)) // The pattern is valid.
	for _, path := range paths {
		var nanoseconds int64
		// A thread may have ended since it was listed.
		if text, err := os.ReadFile(path); err == nil {
			if _, err := fmt.Sscan(string(text), &nanoseconds); err == nil {
				times[path] = time.Duration(nanoseconds)
			}
		}
	}
	return times
}
