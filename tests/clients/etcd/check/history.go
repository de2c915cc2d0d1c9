// A recorded history, and the checks of its calls and watches.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	registers      = 4
	registerPrefix = "register/"
)

func registerKey(register int) string { return fmt.Sprint(registerPrefix, register) }

// entry is the state of a key. That of a missing key is zero.
type entry struct {
	value                      string
	created, modified, version int64
}

func (e entry) written(value string, revision int64) entry {
	return entry{value, cmp.Or(e.created, revision), revision, e.version + 1}
}

type kind string

const (
	getCall    kind = "get"
	putCall    kind = "put"
	swapCall   kind = "compare-and-swap"
	deleteCall kind = "delete"
)

type outcome int

const (
	answered outcome = iota
	// The server said that the call had no effect.
	refused
	// The call may take effect at any later time, once.
	unknown
)

type call struct {
	caller   int
	kind     kind
	register int
	// No two calls write the same value.
	value string
	// The mod revision that a compare-and-swap requires.
	expected       int64
	sent, returned time.Duration
	outcome        outcome
	// The answer: the revision of its header, the key's state before the call, and whether the call changed it.
	revision int64
	before   entry
	wrote    bool
}

type event struct {
	key           string
	deleted       bool
	after, before entry
}

func (e event) revision() int64 { return e.after.modified }

// batch is one watch response. Without events, it is a progress notification.
type batch struct {
	revision int64
	events   []event
}

func eventsOf(batches []batch) (events []event) {
	for _, b := range batches {
		events = append(events, b.events...)
	}
	return events
}

type history struct {
	calls []call
	holds []hold
	// What the watchers received during the run.
	watches [][]batch
	// All events, read after the run.
	log []event
}

func (h *history) check() error {
	if err := checkLog(h.log); err != nil {
		return err
	}
	for node, batches := range h.watches {
		if err := checkWatch(batches, h.log); err != nil {
			return fmt.Errorf("the watcher on endpoint %d: %w", node+1, err)
		}
	}
	calls, err := resolve(h.calls, h.log)
	if err != nil {
		return err
	}
	return errors.Join(checkLinearizable(calls), checkHolds(h.holds, h.log))
}

// checkLog requires revisions without gaps, and events that follow from those before.
func checkLog(log []event) error {
	state, last := map[string]entry{}, int64(1)
	for _, e := range log {
		if step := e.revision() - last; step != 0 && step != 1 {
			return fmt.Errorf("the log goes from revision %d to %d", last, e.revision())
		}
		last = e.revision()
		before := state[e.key]
		expected := event{e.key, e.deleted, before.written(e.after.value, last), before}
		state[e.key] = expected.after
		if e.deleted {
			expected.after = entry{modified: last}
			delete(state, e.key)
		}
		if e != expected || before.modified == last || e.deleted && before.version == 0 {
			return fmt.Errorf("the event %+v does not follow from the state %+v", e, before)
		}
	}
	return nil
}

// checkWatch requires exactly the events of the log, whole revisions, and no progress ahead of an event.
func checkWatch(batches []batch, log []event) error {
	for _, b := range batches {
		complete := b.revision
		for _, e := range b.events {
			if len(log) == 0 || e != log[0] {
				return fmt.Errorf("it got %+v, where the log has %+v", e, log[:min(1, len(log))])
			}
			complete, log = e.revision(), log[1:]
		}
		if len(log) > 0 && log[0].revision() <= complete {
			return fmt.Errorf("revision %d seemed complete before %+v", complete, log[0])
		}
	}
	if len(log) > 0 {
		return fmt.Errorf("it never got %+v", log[0])
	}
	return nil
}

// resolve matches the writes with the events, one to one. It returns the answered calls, and those with an unknown
// outcome that took effect, with the answers that the log implies.
func resolve(calls []call, log []event) (resolved []call, err error) {
	unclaimed := map[int64]event{}
	for _, e := range log {
		if strings.HasPrefix(e.key, registerPrefix) {
			if _, twice := unclaimed[e.revision()]; twice {
				return nil, fmt.Errorf("two writes share revision %d", e.revision())
			}
			unclaimed[e.revision()] = e
		}
	}
	var open []call
	for _, c := range calls {
		if c.outcome == unknown {
			open = append(open, c)
		} else if c.outcome == answered {
			resolved = append(resolved, c)
		}
		if c.wrote {
			if e, found := unclaimed[c.revision]; !found || !c.causes(e) {
				return nil, fmt.Errorf("the log lacks the acknowledged write %+v", c)
			}
			delete(unclaimed, c.revision)
		}
	}
	// Deletions of a key look alike. The earliest call fits wherever a later one does, so it takes the earliest event.
	slices.SortFunc(open, func(a, b call) int { return cmp.Compare(a.sent, b.sent) })
	for _, revision := range slices.Sorted(maps.Keys(unclaimed)) {
		e := unclaimed[revision]
		at := slices.IndexFunc(open, func(c call) bool { return c.causes(e) })
		if at < 0 {
			return nil, fmt.Errorf("no call explains %+v: a write was repeated, or was refused and took effect", e)
		}
		c := open[at]
		open = slices.Delete(open, at, at+1)
		c.revision, c.before, c.wrote = revision, e.before, true
		c.returned = max(c.sent, firstSight(resolved, revision))
		resolved = append(resolved, c)
	}
	return resolved, nil
}

func (c *call) causes(e event) bool {
	return e.key == registerKey(c.register) && e.deleted == (c.kind == deleteCall) && (e.deleted || e.after.value == c.value)
}

// firstSight is the time by which an answer had shown that a revision exists. The write of that revision cannot be
// linearized later, and the bound keeps the search short.
func firstSight(calls []call, revision int64) time.Duration {
	first := time.Duration(math.MaxInt64)
	for _, c := range calls {
		if c.outcome == answered && c.revision >= revision {
			first = min(first, c.returned)
		}
	}
	return first
}

// store is the state of the model. All registers are in one model, because they share the revision.
type store struct {
	revision  int64
	registers [registers]entry
}

// step allows gaps between revisions, because the mutex takes some. checkLog finds real gaps.
func step(s store, c call) (bool, store) {
	current := s.registers[c.register]
	writes := c.kind == putCall || c.kind == swapCall && current.modified == c.expected || c.kind == deleteCall && current.version > 0
	if c.before != current || c.wrote != writes || c.revision < s.revision || writes && c.revision == s.revision {
		return false, s
	}
	s.revision = c.revision
	if c.kind == deleteCall {
		s.registers[c.register] = entry{}
	} else if writes {
		s.registers[c.register] = current.written(c.value, c.revision)
	}
	return true, s
}

var model = porcupine.Model{
	Init: func() any { return store{revision: 1} },
	Step: func(state, input, _ any) (bool, any) { return step(state.(store), input.(call)) },
}

func checkLinearizable(calls []call) error {
	operations := make([]porcupine.Operation, len(calls))
	for i, c := range calls {
		operations[i] = porcupine.Operation{ClientId: c.caller, Input: c, Call: int64(c.sent), Return: int64(c.returned)}
	}
	switch porcupine.CheckOperationsTimeout(model, operations, patience) {
	case porcupine.Ok:
		return nil
	case porcupine.Unknown:
		return fmt.Errorf("porcupine reached no verdict in %v", patience)
	}
	_, info := porcupine.CheckOperationsVerbose(model, operations, patience)
	var longest []int
	for _, order := range info.PartialLinearizations()[0] {
		if len(order) > len(longest) {
			longest = order
		}
	}
	return fmt.Errorf("the history is not linearizable. The first calls outside the longest valid order:%s", leftOut(calls, longest))
}

func leftOut(calls []call, order []int) (text string) {
	const shownMax = 8
	placed := map[int]bool{}
	for _, i := range order {
		placed[i] = true
	}
	var rest []call
	for i, c := range calls {
		if !placed[i] {
			rest = append(rest, c)
		}
	}
	slices.SortFunc(rest, func(a, b call) int { return cmp.Compare(a.returned, b.returned) })
	for _, c := range rest[:min(shownMax, len(rest))] {
		text += fmt.Sprintf("\n  %+v", c)
	}
	return text
}
