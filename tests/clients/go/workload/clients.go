package workload

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"syscall"

	"cribwork/tests/clients/go/internal/cluster"
)

// clients starts the client processes of one run.
type clients struct {
	cluster   *cluster.Cluster
	processes atomic.Int64
}

// run runs a client process until it dies or ctx ends; then the client finishes its operations. It reports
// whether the client killed itself as its spec asks. Any other abnormal end is an error.
func (c *clients) run(ctx context.Context, spec childSpec) (crashed bool, err error) {
	workers := len(spec.Mode.Workloads) * (spec.Writers + spec.Readers)
	spec.FirstProcess = int(c.processes.Add(int64(workers))) - workers + 1
	spec.Endpoints = c.cluster.Endpoints()
	spec.Path = filepath.Join(c.cluster.Dir, fmt.Sprintf("client%d", spec.FirstProcess))
	encoded, err := json.Marshal(spec)
	if err != nil {
		return false, err
	}
	self, err := os.Executable()
	if err != nil {
		return false, err
	}
	cmd := exec.CommandContext(ctx, self)
	cmd.Env = append(os.Environ(), childVariable+"="+string(encoded))
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	var output bytes.Buffer
	cmd.Stdout, cmd.Stderr = &output, &output
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return false, err
	}
	cmd.Cancel, cmd.WaitDelay = stdin.Close, cluster.Patience
	err = cmd.Run()
	switch state := cmd.ProcessState; {
	case state == nil && errors.Is(err, context.Canceled), state != nil && state.Success():
		return false, nil
	case state != nil && spec.Crashes && state.Sys().(syscall.WaitStatus).Signal() == syscall.SIGKILL:
		return true, nil
	default:
		return false, fmt.Errorf("%s crashed, or hung in an operation: %w\n%s", spec.Path, err, output.Bytes())
	}
}
