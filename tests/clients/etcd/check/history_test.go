package main

import (
	"slices"
	"strings"
	"testing"
)

// valid returns a history with every kind of call and outcome, and two holds of the mutex.
func valid() *history {
	a, b, c := entry{"a", 2, 2, 1}, entry{"b", 2, 3, 2}, entry{"c", 5, 5, 1}
	first, other := entry{"", 6, 6, 1}, entry{"", 9, 9, 1}
	key := registerKey(0)
	log := []event{
		{key, false, a, entry{}},
		{key, false, b, a},
		{key, true, entry{modified: 4}, b},
		{key, false, c, entry{}},
		{"mutex/1", false, first, entry{}},
		{"mutex/2", false, entry{"", 7, 7, 1}, entry{}},
		{fencedKey, false, entry{"mutex/1", 8, 8, 1}, entry{}},
		{"other", false, other, entry{}},
		{"mutex/1", true, entry{modified: 10}, first},
		{"other", true, entry{modified: 10}, other},
	}
	return &history{
		log:     log,
		watches: [][]batch{{{3, slices.Clone(log[:2])}, {3, nil}, {10, slices.Clone(log[2:])}}},
		calls: []call{
			{kind: putCall, value: "a", sent: 10, returned: 20, revision: 2, wrote: true},
			{kind: swapCall, value: "b", expected: 2, sent: 30, returned: 40, revision: 3, before: a, wrote: true},
			{kind: getCall, sent: 35, returned: 45, revision: 2, before: a},
			{kind: swapCall, value: "failed", expected: 2, sent: 50, returned: 60, revision: 3, before: b},
			{kind: deleteCall, sent: 200, returned: 201, outcome: unknown},
			{kind: deleteCall, sent: 52, returned: 53, outcome: unknown},
			{kind: putCall, value: "c", sent: 11, returned: 12, outcome: unknown},
			{kind: putCall, value: "never", sent: 11, returned: 12, outcome: unknown},
			{kind: putCall, value: "refused", sent: 11, returned: 12, outcome: refused},
			{kind: getCall, sent: 70, returned: 80, revision: 6, before: c},
			{kind: deleteCall, register: 1, sent: 90, returned: 95, revision: 7},
		},
		holds: []hold{{"mutex/1", 6, 75, 100, 101}, {"mutex/2", 10, 100, 120, 0}},
	}
}

func TestValidHistoriesPass(t *testing.T) {
	late := valid()
	// The answer of the first Lock arrives when its lease may have expired, during the second hold.
	late.holds[0].from = 110
	for _, h := range []*history{valid(), late} {
		if err := h.check(); err != nil {
			t.Error(err)
		}
	}
}

func TestBadHistoriesFail(t *testing.T) {
	const illegal = "not linearizable"
	for name, bad := range map[string]struct {
		change  func(*history)
		message string
	}{
		"stale read":               {func(h *history) { h.calls[2].sent = 41 }, illegal},
		"read from the future":     {func(h *history) { h.calls[9].sent, h.calls[9].returned = 1, 2 }, illegal},
		"wrong version":            {func(h *history) { h.calls[9].before.version = 2 }, illegal},
		"falling revision":         {func(h *history) { h.calls[10].revision = 5 }, illegal},
		"swap of a changed key":    {func(h *history) { h.calls[1].expected = 1 }, illegal},
		"swap that had to succeed": {func(h *history) { h.calls[3].expected = 3 }, illegal},
		"effect before the call":   {func(h *history) { h.calls[5].sent = 199 }, illegal},
		"lost write":               {func(h *history) { h.calls[0].value = "lost" }, "lacks the acknowledged write"},
		"revision given twice":     {func(h *history) { h.calls = append(h.calls, h.calls[0]) }, "lacks the acknowledged write"},
		"refused write in the log": {func(h *history) { h.calls[6].outcome = refused }, "no call explains"},
		"repeated write": {func(h *history) {
			h.watches, h.log = nil, append(h.log, event{registerKey(0), false, entry{"c", 5, 11, 2}, h.log[3].after})
		}, "no call explains"},
		"gap in the log":        {func(h *history) { h.log = slices.Delete(h.log, 6, 7) }, "from revision 7 to 9"},
		"wrong previous value":  {func(h *history) { h.log[1].before = entry{} }, "does not follow"},
		"skipped event":         {func(h *history) { h.watches[0][0].events = h.log[1:2] }, "where the log has"},
		"repeated event":        {func(h *history) { h.watches[0][2].events = h.log[1:] }, "where the log has"},
		"missing last events":   {func(h *history) { h.watches[0] = h.watches[0][:2] }, "never got"},
		"early progress":        {func(h *history) { h.watches[0][1].revision = 4 }, "revision 4 seemed complete"},
		"divided revision":      {func(h *history) { h.watches[0] = []batch{{10, h.log[:9]}, {10, h.log[9:]}} }, "revision 10 seemed complete"},
		"overlapping holds":     {func(h *history) { h.holds[1].from = 99 }, "two holders"},
		"holder that is second": {func(h *history) { h.holds[1].revision = 9 }, `when "mutex/1" was first`},
		"lease that ends early": {func(h *history) { h.holds[0].lost = 99 }, "had to last"},
		"falling fence":         {func(h *history) { h.holds[1].from, h.holds[1].until = 1, 2 }, "fencing revision fell"},
		"write of a waiter":     {func(h *history) { h.watches, h.log[6].after.value = nil, "mutex/2" }, "made a fenced write"},
	} {
		h := valid()
		bad.change(h)
		if err := h.check(); err == nil || !strings.Contains(err.Error(), bad.message) {
			t.Errorf("%s: got %v, want %q", name, err, bad.message)
		}
	}
}
