package main

import (
	"context"
	cryptorand "crypto/rand"
	"math/rand/v2"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

type report struct {
	// Operations counts keys, transfers, orders or timestamps.
	Operations int     `json:"operations"`
	Seconds    float64 `json:"seconds"`
	PerSecond  float64 `json:"per_s"`
	MiB        int     `json:"mib"`
	// GapMs is the longest time in which no call succeeded.
	GapMs     float64 `json:"gap_ms"`
	CPUWaitMs float64 `json:"cpu_wait_ms,omitempty"`
	// Only orders and the actions of Cribwork's own client report their latency, which includes their retries.
	P50Ms float64 `json:"p50_ms,omitempty"`
	P99Ms float64 `json:"p99_ms,omitempty"`
	// Conflicts counts the attempts at a transaction that lost to another one.
	Conflicts int64 `json:"conflicts,omitempty"`
	// Figures has those that only one action reports.
	Figures map[string]float64 `json:"figures,omitempty"`
	// Complete says that the work ended before the duration did.
	Complete bool `json:"complete"`
}

// call makes one call, and returns the number of its operations; zero if no work is left.
type call func(ctx context.Context, random *rand.ChaCha8) (int, error)

// drive repeats a call in each worker, until no work is left or the duration is over.
func drive(o options, once call) (*report, error) {
	var mutex sync.Mutex
	var last time.Time
	result, begun := &report{Complete: true}, time.Now()
	// goesOn records a call. Gaps count from the first success, so they leave out the time to connect.
	goesOn := func(operations int) bool {
		mutex.Lock()
		defer mutex.Unlock()
		now := time.Now()
		if !last.IsZero() {
			result.GapMs = max(result.GapMs, milliseconds(now.Sub(last)))
		}
		last, result.Operations = now, result.Operations+operations
		result.Complete = now.Sub(begun) < o.duration
		return result.Complete
	}
	group, ctx := errgroup.WithContext(context.Background())
	for range o.workers {
		group.Go(func() error {
			var seed [32]byte
			_, _ = cryptorand.Read(seed[:]) // It never fails.
			for random := rand.NewChaCha8(seed); ; {
				if operations, err := once(ctx, random); err != nil || operations == 0 || !goesOn(operations) {
					return err
				}
			}
		})
	}
	err := group.Wait()
	result.Seconds = time.Since(begun).Seconds()
	result.PerSecond, result.MiB = float64(result.Operations)/result.Seconds, result.Operations*o.valueBytes>>20
	return result, err
}

func milliseconds(duration time.Duration) float64 { return float64(duration.Microseconds()) / 1000 }
