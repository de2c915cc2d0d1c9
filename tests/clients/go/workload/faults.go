package workload

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"time"

	"cribwork/tests/clients/go/internal/cluster"
)

// injector injects faults and counts them. Each of its loops runs until ctx ends, and leaves all nodes up.
type injector struct {
	cluster  *cluster.Cluster
	clients  *clients
	journals *journals
	mode     mode
	// After the deadline it injects only the kinds of fault that are still missing.
	deadline time.Time

	mutex  sync.Mutex
	counts map[string]int
}

func (in *injector) count(fault string) {
	in.mutex.Lock()
	defer in.mutex.Unlock()
	in.counts[fault]++
}

func (in *injector) injected() map[string]int {
	in.mutex.Lock()
	defer in.mutex.Unlock()
	return maps.Clone(in.counts)
}

func (in *injector) isDue(fault string) bool {
	return time.Now().Before(in.deadline) || in.injected()[fault] == 0
}

// awaitProgress waits for more acknowledged writes. So the clients must recover from every fault, and
// faults meet running transactions on a slow machine, too.
func (in *injector) awaitProgress(ctx context.Context) error {
	const writes = 30
	before, err := in.journals.acknowledgedWrites()
	if err != nil {
		return err
	}
	return cluster.WaitUntil("the clients make progress", func() error {
		now, err := in.journals.acknowledgedWrites()
		if err == nil && now < before+writes && ctx.Err() == nil {
			return fmt.Errorf("only %d acknowledged writes", now-before)
		}
		return err
	})
}

// missing names the kinds of fault that have not been injected yet.
func (in *injector) missing() (err error) {
	kinds := []string{"kill", "pause", "pause-majority", "split", "merge"}
	for _, name := range in.mode.Workloads {
		kinds = append(kinds, "kill-client-"+name)
	}
	counts := in.injected()
	for _, kind := range kinds {
		if counts[kind] == 0 {
			err = errors.Join(err, fmt.Errorf("no fault %q", kind))
		}
	}
	return err
}

// pace waits between one and two times the period, and reports whether the run goes on.
func pace(ctx context.Context, period time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(period + rand.N(period)):
		return true
	}
}

// failNodes takes turns at killing a node, pausing a node, and pausing two. Pausing two leaves the writes
// of the third with an unknown outcome. Each fault outlasts the 500 ms after which ranges elect new leaders.
func (in *injector) failNodes(ctx context.Context) error {
	const outage = 700 * time.Millisecond
	kinds := []string{"kill", "pause", "pause-majority"}
	for turn := rand.N(len(kinds)); pace(ctx, 600*time.Millisecond); turn++ {
		order := rand.Perm(len(in.cluster.Nodes))
		node, second := in.cluster.Nodes[order[0]], in.cluster.Nodes[order[1]]
		kind := kinds[turn%len(kinds)]
		if !in.isDue(kind) {
			continue
		}
		err := in.awaitProgress(ctx)
		if err != nil || ctx.Err() != nil {
			return err
		}
		switch kind {
		case "kill":
			err = node.Kill()
			pace(ctx, outage)
			if err = errors.Join(err, node.Start()); err == nil {
				err = node.WaitReady()
			}
		case "pause":
			err = node.Pause()
			pace(ctx, outage)
			err = errors.Join(err, node.Resume())
		case "pause-majority":
			err = errors.Join(node.Pause(), second.Pause())
			pace(ctx, outage)
			err = errors.Join(err, node.Resume(), second.Resume())
		}
		if err != nil {
			return fmt.Errorf("%s: %w", kind, err)
		}
		in.count(kind)
	}
	return nil
}

// reshapeRanges splits and merges among the workloads' keys. The commands may fail while nodes are down or
// because a key is a bound already; only those that succeed count.
func (in *injector) reshapeRanges(ctx context.Context) error {
	for pace(ctx, 300*time.Millisecond) {
		if in.isDue("split") && in.cluster.Split(pick(keyNames(pick(in.mode.Workloads)))) == nil {
			in.count("split")
		}
		if !pace(ctx, 300*time.Millisecond) || !in.isDue("merge") {
			continue
		}
		// The last two ranges have no neighbour that they may take.
		ranges, err := in.cluster.Ranges()
		if err == nil && len(ranges) > 2+len(in.mode.Workloads) && in.cluster.Merge(pick(ranges[:len(ranges)-2])) == nil {
			in.count("merge")
		}
	}
	return nil
}

// killClients runs one short-lived client after the other, on one workload at a time: the locks of a dead
// client hold up its workload for three seconds.
func (in *injector) killClients(ctx context.Context) error {
	for turn := 0; pace(ctx, 1200*time.Millisecond); turn++ {
		name := in.mode.Workloads[turn%len(in.mode.Workloads)]
		if !in.isDue("kill-client-" + name) {
			continue
		}
		spec := childSpec{Mode: in.mode, Writers: 2, Crashes: true}
		spec.Mode.Workloads = []string{name}
		crashed, err := in.clients.run(ctx, spec)
		if err != nil {
			return err
		}
		if crashed {
			in.count("kill-client-" + name)
		}
	}
	return nil
}
