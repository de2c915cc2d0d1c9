package cribworktest

import "syscall"

// endWithParent keeps a test that panics or times out from leaving its node behind.
func endWithParent() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
