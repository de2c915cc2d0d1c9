package workload

import (
	"context"
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"cribwork/tests/clients/go/internal/client"
	"cribwork/tests/clients/go/internal/cluster"
	"cribwork/tests/clients/go/internal/history"
)

const (
	durationVariable = "CRIBWORK_GO_DURATION"
	defaultDuration  = 8 * time.Second
)

func TestUnderFaults(t *testing.T) {
	duration := defaultDuration
	if text := os.Getenv(durationVariable); text != "" {
		var err error
		duration, err = time.ParseDuration(text)
		require.NoError(t, err, durationVariable)
	}
	for _, m := range modes {
		t.Run(m.Name, func(t *testing.T) {
			t.Parallel()
			c := cluster.ForTest(t)
			opening := prepare(t, c, m)
			entries := load(t, c, m, duration)
			if m.isRaw() {
				judgeRaw(t, c, entries["raw"])
				return
			}
			entries["bank"] = append(entries["bank"], opening)
			judgeTransactions(t, c, m, entries)
		})
	}
}

// prepare splits the ranges, and returns the transaction that opens the bank's accounts.
func prepare(t *testing.T, c *cluster.Cluster, m mode) history.Entry {
	// The final reads go back to the snapshots of the whole run.
	require.NoError(t, c.Configure("gc_life_time", "0s"))
	for _, name := range m.Workloads {
		require.NoError(t, c.Split(groupPrefix(name, 1), groupPrefix(name, 2)))
	}
	if m.isRaw() {
		return history.Entry{}
	}
	store, err := client.ConnectTxn(c.Endpoints(), nil)
	require.NoError(t, err)
	defer store.Close()
	opening, err := openAccounts(store)
	require.NoError(t, err)
	return opening
}

// load runs clients and faults for the duration, and then until every kind of fault has been injected and
// every workload has done enough. So a slow machine runs longer, and a run without progress fails.
func load(t *testing.T, c *cluster.Cluster, m mode, duration time.Duration) map[string][]history.Entry {
	processes, records := &clients{cluster: c}, newJournals(c.Dir)
	faults := &injector{cluster: c, clients: processes, journals: records, mode: m, deadline: time.Now().Add(duration), counts: make(map[string]int)}
	survivor := childSpec{Mode: m, Writers: 3, Readers: 1}
	if m.Reads == fromStaleReplica {
		survivor.Readers = 4
	}
	if m.isRaw() {
		survivor.Writers, survivor.Readers = 6, 2
	}

	running, stop := context.WithCancel(t.Context())
	group, ctx := errgroup.WithContext(running)
	group.Go(func() error { _, err := processes.run(ctx, survivor); return err })
	group.Go(func() error { return faults.failNodes(ctx) })
	group.Go(func() error { return faults.reshapeRanges(ctx) })
	group.Go(func() error { return faults.killClients(ctx) })
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
	shortfall := cluster.WaitUntil("the run is complete", func() error {
		if ctx.Err() != nil {
			return nil
		}
		if err := faults.missing(); err != nil {
			return err
		}
		entries, err := records.entries()
		for _, name := range m.Workloads {
			if lack := tallyOf(entries[name]).shortfall(m); lack != nil {
				err = errors.Join(err, fmt.Errorf("%s: %w", name, lack))
			}
		}
		return err
	})
	stop()
	failure := group.Wait()

	entries, err := records.entries()
	t.Logf("faults: %v", faults.injected())
	for _, name := range m.Workloads {
		t.Logf("%s: %+v", name, tallyOf(entries[name]))
	}
	require.NoError(t, errors.Join(failure, shortfall, err))
	return entries
}
