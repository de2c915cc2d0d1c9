package workload

import (
	"path/filepath"
	"sync"

	"cribwork/tests/clients/go/internal/history"
)

// journals follows the journals of all clients of a run.
type journals struct {
	dir string

	mutex     sync.Mutex
	followers map[string]*history.Follower
	writes    int
}

func newJournals(dir string) *journals {
	return &journals{dir: dir, followers: make(map[string]*history.Follower)}
}

func (j *journals) catchUp() error {
	paths, err := filepath.Glob(filepath.Join(j.dir, "*.journal"))
	if err != nil {
		return err
	}
	for _, path := range paths {
		if j.followers[path] == nil {
			j.followers[path] = &history.Follower{Path: path}
		}
		added, err := j.followers[path].Read()
		if err != nil {
			return err
		}
		for _, entry := range added {
			if isAcknowledgedWrite(entry) {
				j.writes++
			}
		}
	}
	return nil
}

// acknowledgedWrites counts them over all workloads.
func (j *journals) acknowledgedWrites() (int, error) {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	err := j.catchUp()
	return j.writes, err
}

// entries returns what the clients have recorded so far, by workload.
func (j *journals) entries() (map[string][]history.Entry, error) {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	err := j.catchUp()
	byWorkload := make(map[string][]history.Entry)
	for _, follower := range j.followers {
		for _, entry := range follower.Entries {
			byWorkload[entry.Workload] = append(byWorkload[entry.Workload], entry)
		}
	}
	return byWorkload, err
}
