package cluster

import (
	"encoding/json"
	"errors"
	"os"
	"strconv"
	"strings"
)

// Range is a row of `cribwork ranges`.
type Range struct {
	ID uint64 `json:"id"`
}

// Command runs a cribwork command against the cluster and decodes its JSON into result, unless that is nil.
func (c *Cluster) Command(result any, args ...string) error {
	output, err := Run(append([]string{"--endpoints", strings.Join(c.Endpoints(), ","), "--output", "json"}, args...)...)
	if err != nil || result == nil {
		return err
	}
	return json.Unmarshal(output, result)
}

// KeyPrefix is what the tests' keys start with.
var KeyPrefix = os.Getenv("KEY_PREFIX")

// Split makes each key the bound of a range; under KeyPrefix, also as a raw key. It fails for a key that is a bound
// already.
func (c *Cluster) Split(keys ...string) error {
	for _, key := range keys {
		split := []string{"split", key, "--timeout", Patience.String()}
		err := c.Command(nil, split...)
		if KeyPrefix != "" {
			// A merge may have removed only one of the two bounds, so the first error does not end the split.
			err = errors.Join(err, c.Command(nil, append(split, "--raw")...))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Ranges returns the ranges in key order. The last one lies above all keys and cannot be merged.
func (c *Cluster) Ranges() (ranges []Range, err error) {
	err = c.Command(&ranges, "ranges")
	return ranges, err
}

// Merge merges a range with its right neighbour.
func (c *Cluster) Merge(r Range) error {
	return c.Command(nil, "merge", strconv.FormatUint(r.ID, 10), "--timeout", "10s")
}

// Configure changes a setting of the cluster.
func (c *Cluster) Configure(key, value string) error {
	return c.Command(nil, "config", "set", key, value, "--timeout", Patience.String())
}
