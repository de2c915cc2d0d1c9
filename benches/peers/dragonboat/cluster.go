package main

import (
	"context"
	"encoding/gob"
	"fmt"
	"io"
	"path/filepath"
	"strconv"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	"github.com/lni/dragonboat/v4/statemachine"
)

const (
	// Dragonboat sends a heartbeat per group, so the tick is long: 500 ms between heartbeats, 5 s until an election.
	tickMs          = 500
	electionTicks   = 10
	electionTimeout = 60 * time.Second
	pollInterval    = 50 * time.Millisecond
)

// cluster holds the nodes. Groups are numbered from 1, and so are replicas: replica N is on nodes[N-1].
type cluster struct {
	nodes  []*dragonboat.NodeHost
	groups uint64
}

// startCluster returns when every group has a leader.
func startCluster(directory string, addresses []string, groups, shards uint64) (*cluster, error) {
	for _, name := range []string{"config", "dragonboat", "logdb", "raft", "rsm", "transport"} {
		logger.GetLogger(name).SetLevel(logger.ERROR)
	}
	members := map[uint64]string{}
	for index, address := range addresses {
		members[uint64(index)+1] = address
	}
	c := &cluster{groups: groups}
	for index, address := range addresses {
		home := filepath.Join(directory, strconv.Itoa(index))
		host := config.NodeHostConfig{NodeHostDir: home, RaftAddress: address, RTTMillisecond: tickMs, Expert: config.GetDefaultExpertConfig()}
		host.Expert.LogDB.Shards, host.Expert.Engine.ExecShards = shards, shards
		node, err := dragonboat.NewNodeHost(host)
		if err != nil {
			return nil, fmt.Errorf("start node %s: %w", address, err)
		}
		c.nodes = append(c.nodes, node)
	}
	for group := uint64(1); group <= groups; group++ {
		for index, node := range c.nodes {
			replica := config.Config{ShardID: group, ReplicaID: uint64(index) + 1, ElectionRTT: electionTicks, HeartbeatRTT: 1, CheckQuorum: true}
			if err := node.StartReplica(members, false, newTable, replica); err != nil {
				return nil, fmt.Errorf("start group %d: %w", group, err)
			}
		}
	}
	deadline := time.Now().Add(electionTimeout)
	for group := uint64(1); group <= groups; group++ {
		for c.leader(group) == nil {
			if time.Now().After(deadline) {
				return nil, fmt.Errorf("group %d has no leader after %v", group, electionTimeout)
			}
			time.Sleep(pollInterval)
		}
	}
	return c, nil
}

func (c *cluster) leader(group uint64) *dragonboat.NodeHost {
	replica, _, known, err := c.nodes[0].GetLeaderID(group)
	if err != nil || !known {
		return nil
	}
	return c.nodes[replica-1]
}

// propose returns when a quorum has synced the command and the leader has applied it.
func (c *cluster) propose(ctx context.Context, group uint64, command []byte) error {
	leader := c.leader(group)
	if leader == nil {
		return fmt.Errorf("group %d has no leader", group)
	}
	_, err := leader.SyncPropose(ctx, leader.GetNoOPSession(group), command)
	return err
}

func (c *cluster) close() {
	for _, node := range c.nodes {
		node.Close()
	}
}

// table is a group's state machine: a map in memory.
type table struct {
	rows map[string][]byte
}

func newTable(_, _ uint64) statemachine.IStateMachine {
	return &table{rows: map[string][]byte{}}
}

func (t *table) Update(entry statemachine.Entry) (statemachine.Result, error) {
	t.rows[string(entry.Cmd[:keyBytes])] = append([]byte(nil), entry.Cmd[keyBytes:]...)
	return statemachine.Result{}, nil
}

func (t *table) Lookup(key any) (any, error) {
	return t.rows[key.(string)], nil
}

func (t *table) SaveSnapshot(to io.Writer, _ statemachine.ISnapshotFileCollection, _ <-chan struct{}) error {
	return gob.NewEncoder(to).Encode(t.rows)
}

func (t *table) RecoverFromSnapshot(from io.Reader, _ []statemachine.SnapshotFile, _ <-chan struct{}) error {
	clear(t.rows)
	return gob.NewDecoder(from).Decode(&t.rows)
}

func (t *table) Close() error {
	return nil
}
