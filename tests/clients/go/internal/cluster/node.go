package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// Node is one `cribwork start` process, which may be killed and started again.
type Node struct {
	// Address is the gRPC address.
	Address string

	http, dataDir, join string
	process             *exec.Cmd
	ended               chan struct{}
}

// Start starts the process and waits until it listens.
func (n *Node) Start() error {
	// Real machines run several workers, which is not the default below four cores.
	cmd, err := command("start", "--workers", "3",
		"--data-dir", n.dataDir, "--listen", n.Address, "--http", n.http, "--join", n.join)
	if err != nil {
		return err
	}
	log, err := os.OpenFile(n.logPath(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		return err
	}
	ended := make(chan struct{})
	n.process, n.ended = cmd, ended
	go func() {
		_ = cmd.Wait() // crashed reports the exit status.
		close(ended)
	}()
	return n.waitFor("/health")
}

// WaitReady waits until the node serves clients.
func (n *Node) WaitReady() error { return n.waitFor("/ready") }

func (n *Node) waitFor(path string) error {
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	err := WaitUntil(n.Address+" answers "+path, func() error {
		if n.crashed() != nil {
			return nil
		}
		response, err := client.Get("http://" + n.http + path)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		if response.StatusCode != http.StatusOK {
			return errors.New(response.Status)
		}
		return nil
	})
	return errors.Join(err, n.crashed())
}

// Kill ends the process with SIGKILL. It returns an error if the process had ended by itself.
func (n *Node) Kill() error {
	if n.process == nil {
		return nil
	}
	err := n.crashed()
	_ = n.process.Process.Kill() // Fails only if the process has ended.
	<-n.ended
	n.process = nil
	return err
}

// Pause sends SIGSTOP and waits until the process has stopped.
func (n *Node) Pause() error {
	if err := n.process.Process.Signal(syscall.SIGSTOP); err != nil {
		return errors.Join(err, n.crashed())
	}
	return WaitUntil(n.Address+" has stopped", func() error {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", n.process.Process.Pid))
		if err == nil && !bytes.Contains(stat, []byte(") T ")) {
			return errors.New("it still runs")
		}
		return err
	})
}

// Resume sends SIGCONT.
func (n *Node) Resume() error { return n.process.Process.Signal(syscall.SIGCONT) }

// crashed returns an error with the end of the log if the process has ended.
func (n *Node) crashed() error {
	select {
	case <-n.ended:
		log, _ := os.ReadFile(n.logPath())
		return fmt.Errorf("node %s ended by itself (%v):\n%s", n.Address, n.process.ProcessState, log[max(0, len(log)-2000):])
	default:
		return nil
	}
}

func (n *Node) logPath() string { return n.dataDir + ".log" }
