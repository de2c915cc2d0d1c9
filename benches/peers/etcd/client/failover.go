// The time from the leader's death to the next write.

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Puts do not wait for each other, because one that went to the dead leader may wait for a timeout.
const probePeriod = 10 * time.Millisecond

// failover kills the leader while the followers get puts, and waits for the answer to a put that was sent later.
func failover(c *cluster) (report, error) {
	processes := strings.Split(*pids, ",")
	if len(processes) != len(c.endpoints) || len(processes) < 3 {
		return nil, errors.New("failover needs three nodes or more, and a process id for each")
	}
	pid, err := strconv.Atoi(processes[c.leader])
	if err != nil || pid <= 1 {
		return nil, fmt.Errorf("%q is not the id of a node's process", processes[c.leader])
	}
	clients, err := connect(c.followers())
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	acknowledged := probe(ctx, clients)
	// The random part puts the kill anywhere between two heartbeats.
	if err := awaitWrite(ctx, acknowledged, time.Now().Add(500*time.Millisecond+rand.N(500*time.Millisecond))); err != nil {
		return nil, err
	}
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		return nil, err
	}
	killed := time.Now()
	if err := awaitWrite(ctx, acknowledged, killed); err != nil {
		return nil, err
	}
	outage := time.Since(killed)
	result := newReport(1, 0, outage, []time.Duration{outage})
	result["killed"] = c.leader
	return result, nil
}

// probe sends puts to the clients in turn. The channel gets the time at which each successful one was sent.
func probe(ctx context.Context, clients []*clientv3.Client) <-chan time.Time {
	acknowledged := make(chan time.Time, patience/probePeriod)
	go func() {
		for turn := 0; ctx.Err() == nil; turn++ {
			go func() {
				sent := time.Now()
				if _, err := clients[turn%len(clients)].Put(ctx, key(0), value()); err == nil {
					acknowledged <- sent
				}
			}()
			time.Sleep(probePeriod)
		}
	}()
	return acknowledged
}

func awaitWrite(ctx context.Context, acknowledged <-chan time.Time, sentAfter time.Time) error {
	for {
		select {
		case sent := <-acknowledged:
			if sent.After(sentAfter) {
				return nil
			}
		case <-ctx.Done():
			return fmt.Errorf("no put succeeded in %v", patience)
		}
	}
}
