package api_test

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/tikv/client-go/v2/txnkv"

	"cribwork/tests/clients/go/internal/client"
	"cribwork/tests/clients/go/internal/cluster"
)

// change is a line of `cribwork feed follow`. A checkpoint has no key.
type change struct {
	Key      string `json:"key"`
	Value    string `json:"value"`
	Deleted  bool   `json:"deleted"`
	StartTS  uint64 `json:"start_ts"`
	CommitTS uint64 `json:"commit_ts"`
	Last     bool   `json:"last"`
}

// follow returns the changes in the test's space after a timestamp, up to another one, which may lie ahead.
func (s space) follow(after, until uint64) (changes []change, err error) {
	output, err := cluster.Run("feed", "follow", "--endpoints", s.cluster.Endpoints()[0], "--output", "json",
		"--prefix", s.prefix, "--after", strconv.FormatUint(after, 10), "--until", strconv.FormatUint(until, 10))
	if err != nil {
		return nil, err
	}
	for line := range bytes.Lines(output) {
		var next change
		if err := json.Unmarshal(line, &next); err != nil {
			return nil, err
		}
		if next.Key != "" {
			changes = append(changes, next)
		}
	}
	return changes, nil
}

// commitChanges commits a short value, a long one, a deletion and a lock without a write. It first rolls back another
// transaction on the same keys. It returns the changes that a feed must show.
func (s space) commitChanges(store *txnkv.Client, locking client.Locking, protocol client.Protocol, round int) []change {
	name := func(first string) string { return fmt.Sprintf("%s/%s/%s", first, locking, protocol) }
	// A one-phase commit needs all its keys in one range.
	far := name("z")
	if protocol == client.OnePhase {
		far = name("d")
	}
	short, long := strconv.Itoa(round), fmt.Sprintf("%0300d", round)

	abandoned := s.begin(store, locking, protocol)
	s.update(abandoned, values{name("a"): "never committed"})
	require.NoError(s, abandoned.Rollback())

	txn := s.begin(store, locking, protocol)
	s.update(txn, values{name("a"): short, name("b"): "deleted below", far: long})
	require.NoError(s, txn.Delete(s.bytes(name("b"))))
	_, err := txn.GetForUpdate(s.key(name("c")))
	require.NoError(s, err)
	require.NoError(s, txn.Commit(s.Context()))
	require.Equal(s, protocol, txn.Used)
	return []change{
		{s.key(name("a")), short, false, txn.StartTS(), txn.CommitTS, false},
		{s.key(name("b")), "", true, txn.StartTS(), txn.CommitTS, false},
		{s.key(far), long, false, txn.StartTS(), txn.CommitTS, true},
	}
}

func TestFeedEqualsWhatWasCommitted(t *testing.T) {
	s := sharedSpace(t, "m")
	store := s.txnClient(withoutFallback)
	// A timestamp counts milliseconds above its 18 low bits.
	const liveSpan = 3000 << 18
	start := s.timestamp(store)

	// This feed runs while the transactions commit.
	var live []change
	var following sync.WaitGroup
	defer following.Wait()
	following.Go(func() {
		var err error
		live, err = s.follow(start, start+liveSpan)
		assert.NoError(t, err)
	})

	var committed []change
	for round := 0; round == 0 || s.timestamp(store) <= start+liveSpan; round++ {
		for _, locking := range client.Lockings {
			for _, protocol := range client.Protocols {
				committed = append(committed, s.commitChanges(store, locking, protocol, round)...)
			}
		}
	}
	slices.SortStableFunc(committed, func(a, b change) int {
		return cmp.Or(cmp.Compare(a.CommitTS, b.CommitTS), cmp.Compare(a.StartTS, b.StartTS))
	})

	replayed, err := s.follow(start, committed[len(committed)-1].CommitTS)
	require.NoError(t, err)
	require.Equal(t, committed, replayed)
	following.Wait()
	early := slices.DeleteFunc(committed, func(c change) bool { return c.CommitTS > start+liveSpan })
	require.True(t, slices.Equal(early, live), "committed %v, but the live feed had %v", early, live)
}
