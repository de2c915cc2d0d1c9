//go:build !linux

package cribworktest

import "syscall"

// endWithParent has no effect outside Linux.
func endWithParent() *syscall.SysProcAttr { return nil }
