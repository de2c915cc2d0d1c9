package workload

import (
	"fmt"
	"math/rand/v2"

	"cribwork/tests/clients/go/internal/cluster"
)

// Each workload has few keys, so that transactions conflict often. The keys lie in groups, and the receipts
// of a group lie right behind its keys. So some transactions stay within one range, as one-phase commit
// needs, and others span several.
const (
	groupCount   = 3
	keysPerGroup = 4
	keyCount     = groupCount * keysPerGroup
)

// Without cluster.KeyPrefix, raw keys have eight bytes, so that a split of the transactional keys separates them too.
func groupPrefix(workload string, group int) string {
	return fmt.Sprintf("%s%s/%d/", cluster.KeyPrefix, workload, group)
}

func keyName(workload string, key int) string {
	return fmt.Sprintf("%sk%d", groupPrefix(workload, key/keysPerGroup), key%keysPerGroup)
}

func keyNames(workload string) []string {
	names := make([]string, keyCount)
	for key := range names {
		names[key] = keyName(workload, key)
	}
	return names
}

// pickKeys returns up to keysPerGroup different keys in random order; half of the time, of one group.
func pickKeys(count int) []int {
	if rand.N(2) == 0 {
		return rand.Perm(keyCount)[:count]
	}
	keys, first := rand.Perm(keysPerGroup)[:count], rand.N(groupCount)*keysPerGroup
	for i := range keys {
		keys[i] += first
	}
	return keys
}

func pick[T any](choices []T) T { return choices[rand.N(len(choices))] }
