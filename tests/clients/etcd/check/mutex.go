// Holders of a concurrency.Mutex: recording them, and checking that there are never two.
//
// A client cannot know that it holds the mutex at a given time unless its lease is certain to be alive. A server
// counts a time to live from no earlier than the request was sent, so that gives the end of a hold.

package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	mutexName = "mutex"
	// Holders write their own key here, on the condition that it still exists.
	fencedKey = "fenced"
	leaseTTL  = 2 * time.Second
	// The margin for a server that rounds its deadlines to milliseconds or to a timer's tick.
	clockMargin = 10 * time.Millisecond
)

// hold is one successful Lock. Each has a lease, and so a key, of its own.
type hold struct {
	key string
	// The revision at which the server said that the key was the first.
	revision int64
	// From the return of Lock until Unlock was sent or the lease could have expired. It may be empty.
	from, until time.Duration
	// When an answer showed that the key was gone, or 0.
	lost time.Duration
}

func (r *recorder) lock(running context.Context, client *clientv3.Client, random *rand.Rand) {
	for running.Err() == nil {
		// Most holds are short. Some outlast the time to live by renewing it, and some let the lease expire.
		length, abandon := callPeriod, false
		if n := random.IntN(20); n == 0 {
			length = leaseTTL * 3 / 2
		} else if n == 1 {
			abandon = true
		}
		if h, ok := r.holdOnce(running, client, length, abandon); ok {
			r.mutex.Lock()
			r.history.holds = append(r.history.holds, h)
			r.counts.Holds++
			r.mutex.Unlock()
		}
		time.Sleep(callPeriod)
	}
}

func (r *recorder) holdOnce(running context.Context, client *clientv3.Client, length time.Duration, abandon bool) (hold, bool) {
	ctx, cancel := context.WithTimeout(running, 3*callTimeout)
	defer cancel()
	alive := r.now() + leaseTTL - clockMargin
	session, err := concurrency.NewSession(client, concurrency.WithTTL(int(leaseTTL.Seconds())), concurrency.WithContext(ctx))
	if err != nil {
		return hold{}, false
	}
	defer session.Orphan()
	mutex := concurrency.NewMutex(session, mutexName)
	if mutex.Lock(ctx) != nil {
		return hold{}, false
	}
	h := hold{key: mutex.Key(), revision: mutex.Header().Revision, from: r.now()}
	for h.lost == 0 && ctx.Err() == nil && r.now() < h.from+length {
		sent := r.now()
		if _, err := client.KeepAliveOnce(ctx, session.Lease()); err == nil {
			alive = sent + leaseTTL - clockMargin
		}
		if txn, err := client.Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpPut(fencedKey, h.key)).Commit(); err == nil && !txn.Succeeded {
			h.lost = r.now()
		}
		time.Sleep(length / 10)
	}
	h.until = alive
	if !abandon {
		h.until = min(alive, r.now())
		// If this fails, the lease expires.
		_ = mutex.Unlock(ctx)
	}
	return h, true
}

// checkHolds judges the holds by revisions and by time.
func checkHolds(holds []hold, log []event) error {
	owners, fences, err := ownersOf(log)
	if err != nil {
		return err
	}
	var certain []hold
	for _, h := range holds {
		if owners[h.revision] != h.key {
			return fmt.Errorf("%s got the mutex at revision %d, when %q was first", h.key, h.revision, owners[h.revision])
		}
		if h.lost != 0 && h.lost < h.until {
			return fmt.Errorf("%s was gone at %v, but its lease had to last until %v", h.key, h.lost, h.until)
		}
		if h.from < h.until {
			certain = append(certain, h)
		}
	}
	slices.SortFunc(certain, func(a, b hold) int { return cmp.Compare(a.from, b.from) })
	for i := 1; i < len(certain); i++ {
		earlier, later := certain[i-1], certain[i]
		if later.from < earlier.until {
			return fmt.Errorf("two holders at once: %+v and %+v", earlier, later)
		}
		if fences[later.key] <= fences[earlier.key] {
			return fmt.Errorf("the fencing revision fell from %d to %d, at %+v", fences[earlier.key], fences[later.key], later)
		}
	}
	return nil
}

// ownersOf returns the oldest key of the mutex at each revision, and each key's create revision. It fails if another
// key than the oldest has made a fenced write.
func ownersOf(log []event) (owners map[int64]string, fences map[string]int64, err error) {
	owners, fences = map[int64]string{}, map[string]int64{}
	var queue []string
	for _, e := range log {
		if e.deleted {
			queue = slices.DeleteFunc(queue, func(key string) bool { return key == e.key })
		} else if strings.HasPrefix(e.key, mutexName+"/") && e.after.version == 1 {
			queue, fences[e.key] = append(queue, e.key), e.after.created
		}
		owner := ""
		if len(queue) > 0 {
			owner = queue[0]
		}
		owners[e.revision()] = owner
		if e.key == fencedKey && e.after.value != owner {
			return nil, nil, fmt.Errorf("%s made a fenced write at revision %d, when %q was first", e.after.value, e.revision(), owner)
		}
	}
	return owners, fences, nil
}
