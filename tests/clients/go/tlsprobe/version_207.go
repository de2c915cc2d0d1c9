//go:build v207

package main

import pd "github.com/tikv/pd/client"

var fewRetries = pd.WithMaxErrorRetry(1)
