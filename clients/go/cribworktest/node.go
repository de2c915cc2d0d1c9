// Package cribworktest runs a real node for tests, on free ports of this machine and with new data.
//
//	func TestOrder(t *testing.T) {
//		db := cribworktest.Open(t)
//		...
//	}
//
// It runs the program that the variable CRIBWORK names, or else `cribwork` from PATH.
package cribworktest

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	cribwork "cribwork.invalid/cribwork.git/clients/go"
)

const (
	startTimeout = time.Minute
	anyPort      = "127.0.0.1:0"
	// An error shows so many of the last lines of the node's log.
	logLinesMax = 20
)

var readyForm = regexp.MustCompile(`ready: .* --endpoints ([\d.:]+)`)

// Node is a cluster of one node.
type Node struct {
	// Endpoint is its HOST:PORT.
	Endpoint string

	directory string
	kill      context.CancelFunc
	// log and exit may be read once exited is closed.
	exited chan struct{}
	log    []string
	exit   error
}

// Open starts a node, and returns a client of it. Both end with the test.
func Open(t testing.TB) *cribwork.DB {
	t.Helper()
	node, err := Start()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := node.Stop(); err != nil {
			t.Error(err)
		}
	})
	return node.Open(t)
}

// Start returns once a new node serves. Use it in TestMain, if several tests share a node. The flags are further ones of
// `cribwork dev`. Variables that start with CRIBWORK_ do not reach the node.
func Start(flags ...string) (*Node, error) {
	binary, err := exec.LookPath(cmp.Or(os.Getenv("CRIBWORK"), "cribwork"))
	if err != nil {
		return nil, fmt.Errorf("cribworktest: %w; put the cribwork command on PATH, or name it in CRIBWORK", err)
	}
	directory, err := os.MkdirTemp("", "cribworktest")
	if err != nil {
		return nil, fmt.Errorf("cribworktest: %w", err)
	}
	life, kill := context.WithCancel(context.Background())
	arguments := []string{"dev", "--data-dir", directory, "--listen", anyPort, "--http", anyPort, "--etcd-listen", anyPort}
	command := exec.CommandContext(life, binary, append(arguments, flags...)...)
	command.Env = slices.DeleteFunc(os.Environ(), func(it string) bool { return strings.HasPrefix(it, "CRIBWORK_") })
	command.SysProcAttr = endWithParent()
	n, ready := &Node{directory: directory, kill: kill, exited: make(chan struct{})}, make(chan string, 1)
	go n.run(command, ready)

	ctx, cancel := context.WithTimeout(life, startTimeout)
	defer cancel()
	select {
	case n.Endpoint = <-ready:
		err = n.awaitFeatures(ctx)
	case <-ctx.Done():
		err = ctx.Err()
	case <-n.exited:
		return nil, n.Stop()
	}
	if err != nil {
		return nil, cmp.Or(n.Stop(), n.failure("is not ready", err))
	}
	return n, nil
}

// run returns once the process has exited. It sends the endpoint when the node is ready.
func (n *Node) run(command *exec.Cmd, ready chan<- string) {
	defer close(n.exited)
	// The parent of a process is a thread, which must therefore last.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var log io.Reader
	if log, n.exit = command.StderrPipe(); n.exit != nil {
		return
	}
	if n.exit = command.Start(); n.exit != nil {
		return
	}
	for lines := bufio.NewReader(log); ; {
		line, err := lines.ReadString('\n')
		n.log = append(n.log[max(len(n.log)-logLinesMax+1, 0):], line)
		if match := readyForm.FindStringSubmatch(line); match != nil && ready != nil {
			ready <- match[1]
			ready = nil
		}
		if err != nil {
			n.exit = command.Wait()
			return
		}
	}
}

// awaitFeatures waits until the new cluster has raised its feature level. A condition needs that, and writes nothing.
func (n *Node) awaitFeatures(ctx context.Context) error {
	db, err := cribwork.Open(cribwork.Config{Endpoints: []string{n.Endpoint}})
	if err != nil {
		return err
	}
	defer db.Close()
	for ticks := time.Tick(10 * time.Millisecond); ; <-ticks {
		err := db.Run(ctx, func(tx *cribwork.Txn) error {
			tx.Expect(cribwork.IfAbsent([]byte("cribworktest")))
			return nil
		})
		if failure := new(cribwork.Error); errors.As(err, &failure) && failure.Code == "CW-SERVER-NOT-AGREED" {
			continue
		}
		// An older release serves all other calls.
		if errors.Is(err, cribwork.ErrUnsupported) {
			return nil
		}
		return err
	}
}

// Open returns a client of the node, which ends with the test.
func (n *Node) Open(t testing.TB) *cribwork.DB {
	t.Helper()
	db, err := cribwork.Open(cribwork.Config{Endpoints: []string{n.Endpoint}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(db.Close)
	return db
}

// Stop kills the node, and deletes its data. It fails if the node has exited before, and then shows the end of its log.
func (n *Node) Stop() error {
	var early error
	select {
	case <-n.exited:
		early = n.failure("has exited", cmp.Or(n.exit, errors.New("exit status 0")))
	default:
	}
	n.kill()
	<-n.exited
	return errors.Join(early, os.RemoveAll(n.directory))
}

func (n *Node) failure(what string, cause error) error {
	return fmt.Errorf("cribworktest: the node %s: %w\n%s", what, cause, strings.Join(n.log, ""))
}
