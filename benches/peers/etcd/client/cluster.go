// Finding the leader, and connecting to nodes.

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

const connections = 3

type cluster struct {
	endpoints []string
	// An index into endpoints.
	leader int
}

func discover(endpoints []string) (*cluster, error) {
	clients, err := connect(endpoints)
	if err != nil {
		return nil, err
	}
	defer closeAll(clients)
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
		for node, client := range clients {
			if status, err := client.Status(ctx, endpoints[node]); err == nil && status.Leader == status.Header.MemberId {
				return &cluster{endpoints, node}, nil
			}
		}
	}
	return nil, errors.New("no node is the leader")
}

func (c *cluster) followers() []string {
	return slices.Delete(slices.Clone(c.endpoints), c.leader, c.leader+1)
}

// clients opens the connections of a load. If they are spread, the first goes to a follower.
func (c *cluster) clients() ([]*clientv3.Client, error) {
	targets := slices.Repeat(c.endpoints[c.leader:c.leader+1], connections)
	if *spread {
		copy(targets, c.followers())
	}
	return connect(targets)
}

// connect returns a client for each endpoint, once each has answered a read.
func connect(endpoints []string) (clients []*clientv3.Client, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	for _, endpoint := range endpoints {
		config := clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithNoProxy()}}
		client, err := clientv3.New(config)
		if err != nil {
			return nil, err
		}
		if _, err := client.Get(ctx, *prefix); err != nil {
			return nil, fmt.Errorf("%s: %w", endpoint, err)
		}
		clients = append(clients, client)
	}
	return clients, nil
}

func closeAll(clients []*clientv3.Client) {
	for _, client := range clients {
		client.Close()
	}
}
