//go:build !v207

package main

import "github.com/tikv/pd/client/opt"

var fewRetries = opt.WithMaxErrorRetry(1)
