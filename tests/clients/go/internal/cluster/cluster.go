// Package cluster runs three Cribwork nodes as child processes on loopback.
package cluster

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

const nodeCount = 3

// Cluster is an initialised cluster.
type Cluster struct {
	Nodes []*Node
	// Dir holds the data and the logs of the nodes. Tests may add their own files.
	Dir string

	reservations []io.Closer
}

// Start starts a cluster and waits until every node is ready. The caller must call Stop.
func Start() (*Cluster, error) { return startNodes(nodeCount) }

func startNodes(nodes int) (*Cluster, error) {
	dir, err := os.MkdirTemp("", "cribwork-go-")
	if err != nil {
		return nil, err
	}
	c := &Cluster{Dir: dir}
	if err := c.start(nodes); err != nil {
		return nil, errors.Join(err, c.Stop(false))
	}
	return c, nil
}

// slots bounds the clusters of parallel tests to one a core. With more, nodes miss their heartbeats.
var slots = make(chan struct{}, runtime.GOMAXPROCS(0))

// ForTest waits for a slot and starts a cluster that stops when the test ends.
func ForTest(t *testing.T) *Cluster {
	t.Helper()
	return OfSize(t, nodeCount)
}

// OfSize is ForTest with another number of nodes.
func OfSize(t *testing.T, nodes int) *Cluster {
	t.Helper()
	slots <- struct{}{}
	t.Cleanup(func() { <-slots })
	c, err := startNodes(nodes)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Stop(t.Failed()); err != nil {
			t.Error(err)
		}
		if t.Failed() {
			t.Logf("the logs are in %s", c.Dir)
		}
	})
	return c
}

func (c *Cluster) start(nodes int) error {
	for i := range nodes {
		node := &Node{dataDir: filepath.Join(c.Dir, fmt.Sprintf("node%d", i+1))}
		for _, address := range []*string{&node.Address, &node.http} {
			free, reservation, err := reserveAddress()
			if err != nil {
				return err
			}
			*address = free
			c.reservations = append(c.reservations, reservation)
		}
		c.Nodes = append(c.Nodes, node)
	}
	for _, node := range c.Nodes {
		node.join = strings.Join(c.Endpoints(), ",")
		if err := node.Start(); err != nil {
			return err
		}
	}
	// On a busy machine init may lose its connection, before or after it has taken effect.
	err := WaitUntil("the cluster is initialised", func() error {
		if err := c.Command(nil, "init"); err != nil && c.Command(nil, "status") != nil {
			return err
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, node := range c.Nodes {
		if err := node.WaitReady(); err != nil {
			return err
		}
	}
	return nil
}

// Endpoints returns the addresses that a client takes as PD's.
func (c *Cluster) Endpoints() []string {
	var addresses []string
	for _, node := range c.Nodes {
		addresses = append(addresses, node.Address)
	}
	return addresses
}

// Stop kills the nodes and removes their data. It removes the rest of Dir too, unless keepLogs is set or
// a node has crashed; a crash is an error.
func (c *Cluster) Stop(keepLogs bool) error {
	var err error
	for _, node := range c.Nodes {
		err = errors.Join(err, node.Kill(), os.RemoveAll(node.dataDir))
	}
	for _, reservation := range c.reservations {
		reservation.Close()
	}
	if err != nil || keepLogs {
		return err
	}
	return os.RemoveAll(c.Dir)
}
