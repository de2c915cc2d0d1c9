package main

import "maps"

// judge compares the journal, the feed and the stored keys, after the workers and the follower have stopped.
func judge(f *follower, stored state) {
	j, followed := f.journal, maps.Clone(f.records)
	maps.Copy(followed, f.current)
	for name, number := range stored {
		if seen, ok := followed[name]; !ok || seen != number {
			j.anomaly("the feed lacks that %s is %d", name, number)
		}
	}
	for name := range followed {
		if _, ok := stored[name]; !ok {
			j.anomaly("the feed lacks that %s is absent", name)
		}
	}

	var gains [accounts]int64
	for _, o := range j.operations {
		times := stored[o.name]
		switch {
		case times > 1:
			j.anomaly("%s was applied %d times", o.name, times)
		case times == 0 && o.outcome == committed:
			j.anomaly("%s was acknowledged, but not applied", o.name)
		case times == 1 && o.outcome == notApplied:
			j.anomaly("%s has failed, but was applied", o.name)
		case o.outcome == committed && f.commitTS[o.name] != o.commitTS:
			j.anomaly("%s has committed at %d, but the feed says %d", o.name, o.commitTS, f.commitTS[o.name])
		}
		gains[o.payer] -= times * o.amount
		gains[o.payee] += times * o.amount
	}
	for number, gain := range gains {
		if name := account(number); stored[name] != openingBalance+gain {
			j.anomaly("%s has %d, but its transfers make %d", name, stored[name], openingBalance+gain)
		}
	}
}
