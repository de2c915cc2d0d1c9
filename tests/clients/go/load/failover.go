package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/tikv/client-go/v2/rawkv"
)

const (
	// Puts do not wait for each other, so that the figure does not depend on how long the client has backed off.
	probePeriod = 50 * time.Millisecond
	// probesMax limits the puts in flight to one range.
	probesMax        = 1024
	failoverPatience = time.Minute
)

// failover kills the process -pid, and reports the time until each of -keys ranges has acknowledged a later put.
func failover(o options) (*report, error) {
	if o.pid <= 1 {
		return nil, errors.New("failover needs the -pid of a node")
	}
	raw, err := connectRaw(o)
	if err != nil {
		return nil, err
	}
	// The client learns the leaders first. The random pause then puts the kill anywhere between two heartbeats.
	if err := writeToEachRange(o, raw); err != nil {
		return nil, err
	}
	time.Sleep(rand.N(2 * time.Second))
	if err := syscall.Kill(o.pid, syscall.SIGKILL); err != nil {
		return nil, err
	}
	killed := time.Now()
	if err := writeToEachRange(o, raw); err != nil {
		return nil, err
	}
	outage := time.Since(killed)
	return &report{
		Operations: 1, Seconds: outage.Seconds(), PerSecond: 1 / outage.Seconds(), P50Ms: milliseconds(outage),
		Complete: true,
	}, nil
}

func writeToEachRange(o options, raw *rawkv.Client) error {
	var ranges errgroup.Group
	for number := range o.keys {
		// The suffix puts the raw key above the range's bound, which is an encoded key.
		key := slices.Concat(spreadKey(o.prefix, number, o.keys), []byte{0xff, 0xff})
		ranges.Go(func() error { return probe(raw, key) })
	}
	return ranges.Wait()
}

// probe starts puts until one of them succeeds.
func probe(raw *rawkv.Client, key []byte) error {
	ctx, cancel := context.WithTimeout(context.Background(), failoverPatience)
	defer cancel()
	var puts errgroup.Group
	puts.SetLimit(probesMax)
	acknowledged := make(chan struct{}, 1)
	for turns := time.Tick(probePeriod); ; {
		puts.TryGo(func() error {
			err := raw.Put(ctx, key, key)
			if err == nil {
				select {
				case acknowledged <- struct{}{}:
				default:
				}
			}
			return err
		})
		select {
		case <-acknowledged:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("no put of %q succeeded in %v: %w", key, failoverPatience, puts.Wait())
		case <-turns:
		}
	}
}
