// The result of a run.

package main

import (
	"slices"
	"time"
)

// report has the fields that `cribwork workload` prints, and those of single workloads.
type report map[string]any

func newReport(ops, errors int, elapsed time.Duration, latencies []time.Duration) report {
	p50, p99 := percentiles(latencies)
	return report{"ops": ops, "ops_per_s": float64(ops) / elapsed.Seconds(), "errors": errors, "p50_ms": p50, "p99_ms": p99}
}

// percentiles returns the median and the 99th percentile, in milliseconds.
func percentiles(latencies []time.Duration) (p50, p99 float64) {
	if len(latencies) == 0 {
		return 0, 0
	}
	slices.Sort(latencies)
	at := func(percent int) float64 { return latencies[len(latencies)*percent/100].Seconds() * 1000 }
	return at(50), at(99)
}
