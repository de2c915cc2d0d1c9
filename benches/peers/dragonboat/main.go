// Command dragonboat measures puts on many Raft groups of Dragonboat, a Multi-Raft library, and prints one JSON line.
//
// Three nodes run in this process, each with its own log on disk and its own TCP port. Dragonboat has no client
// protocol, so the workers call each group's leader directly.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	keyBytes       = 16
	valueBytes     = 128
	warmUp         = 2 * time.Second
	requestTimeout = 10 * time.Second
	// errorPause keeps a worker from flooding a group that refuses at once.
	errorPause = 10 * time.Millisecond
)

// report has the field names of `cribwork workload`, and the CPU time of the whole process during the load.
type report struct {
	Ops     int     `json:"ops"`
	OpsPerS float64 `json:"ops_per_s"`
	Errors  int     `json:"errors"`
	P50Ms   float64 `json:"p50_ms"`
	P99Ms   float64 `json:"p99_ms"`
	CPUS    float64 `json:"cpu_s"`
}

type load struct {
	workers int
	keys    uint64
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "dragonboat:", err)
		os.Exit(1)
	}
}

func run() error {
	directory := flag.String("data-dir", "", "an empty directory")
	addresses := flag.String("addresses", "", "HOST:PORT of each node, separated by commas")
	groups := flag.Uint64("groups", 1000, "Raft groups")
	shards := flag.Uint64("shards", 1, "logs and step workers of each node; Dragonboat's default is 16")
	workers := flag.Int("workers", 64, "puts in flight")
	keys := flag.Uint64("keys", 100_000, "keys, chosen uniformly")
	duration := flag.Duration("duration", 10*time.Second, "load time, without setup and warm-up")
	flag.Parse()
	if *directory == "" || *addresses == "" || *groups == 0 || *keys == 0 {
		return errors.New("-data-dir and -addresses are required, and -groups and -keys must be positive")
	}
	nodes, err := startCluster(*directory, strings.Split(*addresses, ","), *groups, *shards)
	if err != nil {
		return err
	}
	defer nodes.close()
	puts := load{workers: *workers, keys: *keys}
	if _, err := puts.run(nodes, warmUp); err != nil {
		return err
	}
	measured, err := puts.run(nodes, *duration)
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(measured)
}

func (l load) run(nodes *cluster, duration time.Duration) (report, error) {
	latencies, failures := make([][]time.Duration, l.workers), make([]int, l.workers)
	cpuBefore, start := cpuSeconds(), time.Now()
	var workers sync.WaitGroup
	for worker := range l.workers {
		workers.Go(func() { latencies[worker], failures[worker] = l.work(nodes, start.Add(duration)) })
	}
	workers.Wait()
	elapsed, cpu := time.Since(start), cpuSeconds()-cpuBefore

	all := slices.Concat(latencies...)
	if len(all) == 0 {
		return report{}, errors.New("no put succeeded")
	}
	slices.Sort(all)
	ms := func(percentile int) float64 { return all[len(all)*percentile/100].Seconds() * 1e3 }
	result := report{Ops: len(all), OpsPerS: float64(len(all)) / elapsed.Seconds(), P50Ms: ms(50), P99Ms: ms(99), CPUS: cpu}
	for _, count := range failures {
		result.Errors += count
	}
	return result, nil
}

func (l load) work(nodes *cluster, until time.Time) (latencies []time.Duration, failures int) {
	random := rand.NewChaCha8([32]byte(fmt.Appendf(nil, "%032d", rand.Uint64())))
	for time.Now().Before(until) {
		key := rand.Uint64N(l.keys)
		command := append(fmt.Appendf(nil, "%0*d", keyBytes, key), make([]byte, valueBytes)...)
		// ChaCha8's Read never fails.
		_, _ = random.Read(command[keyBytes:])
		begun := time.Now()
		ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
		err := nodes.propose(ctx, key%nodes.groups+1, command)
		cancel()
		if err != nil {
			failures++
			time.Sleep(errorPause)
			continue
		}
		latencies = append(latencies, time.Since(begun))
	}
	return latencies, failures
}

func cpuSeconds() float64 {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		panic(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
}
