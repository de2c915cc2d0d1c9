package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
)

// BinaryVariable names the environment variable that holds the absolute path of the cribwork binary.
const BinaryVariable = "CRIBWORK_BINARY"

// command prepares a cribwork process that ignores the caller's CRIBWORK_* settings and dies with the
// test process, even if that one is killed.
func command(args ...string) (*exec.Cmd, error) {
	binary := os.Getenv(BinaryVariable)
	if binary == "" {
		return nil, errors.New(BinaryVariable + " must name the cribwork binary")
	}
	cmd := exec.Command(binary, args...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(setting string) bool {
		return strings.HasPrefix(setting, "CRIBWORK_")
	})
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd, nil
}

// Run runs a cribwork command to its end and returns its standard output, also if the command fails.
func Run(args ...string) ([]byte, error) {
	cmd, err := command(args...)
	if err != nil {
		return nil, err
	}
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	stdout, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("cribwork %s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return stdout, err
}
