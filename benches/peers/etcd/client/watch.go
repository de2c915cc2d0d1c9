// The time that an event takes to its watchers.

package main

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

type arrival struct {
	revision int64
	at       time.Time
}

// watch puts a key at the leader, and waits until every watcher has the event before it puts the key again. A latency
// counts from the put's answer, so it is negative if the event comes first.
func watch(c *cluster) (report, error) {
	writers, err := connect(c.endpoints[c.leader : c.leader+1])
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), *duration+patience)
	defer cancel()
	arrivals, err := startWatchers(ctx, c)
	if err != nil {
		return nil, err
	}
	var fromAnswer, fromRequest []time.Duration
	started, puts := time.Now(), 0
	for ; time.Since(started) < *duration; puts++ {
		time.Sleep(*pause)
		sent := time.Now()
		response, err := writers[0].Put(ctx, key(0), value())
		if err != nil {
			return nil, err
		}
		answered := time.Now()
		for range *workers {
			select {
			case event := <-arrivals:
				if event.revision != response.Header.Revision {
					return nil, fmt.Errorf("an event of revision %d came after the put of %d", event.revision, response.Header.Revision)
				}
				fromAnswer, fromRequest = append(fromAnswer, event.at.Sub(answered)), append(fromRequest, event.at.Sub(sent))
			case <-ctx.Done():
				return nil, fmt.Errorf("a watcher did not get revision %d", response.Header.Revision)
			}
		}
	}
	result := newReport(puts, 0, time.Since(started), fromAnswer)
	result["request_p50_ms"], result["request_p99_ms"] = percentiles(fromRequest)
	return result, nil
}

// startWatchers returns when the server has created them all.
func startWatchers(ctx context.Context, c *cluster) (<-chan arrival, error) {
	clients, err := c.clients()
	if err != nil {
		return nil, err
	}
	arrivals := make(chan arrival, *workers)
	for watcher := range *workers {
		responses := clients[watcher%len(clients)].Watch(ctx, key(0), clientv3.WithCreatedNotify())
		if first := <-responses; !first.Created || first.Canceled {
			return nil, fmt.Errorf("a watcher was not created: %v", first.Err())
		}
		go func() {
			for response := range responses {
				for _, event := range response.Events {
					arrivals <- arrival{event.Kv.ModRevision, time.Now()}
				}
			}
		}()
	}
	return arrivals, nil
}
