package history

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"os"
	"sync/atomic"
)

// Entry is an operation with what the tests need to know beyond the history format.
type Entry struct {
	Operation
	// ID is unique within a journal. A later entry with the same ID replaces the earlier one.
	ID       uint64 `json:"id"`
	Workload string `json:"workload"`
	// Receipt is a key that only this transaction writes, so it exists exactly if the transaction committed.
	Receipt string `json:"receipt,omitempty"`
	// Protocol is the commit protocol of an acknowledged commit.
	Protocol string `json:"protocol,omitempty"`
	Error    string `json:"error,omitempty"`
}

// Journal is the record of one client process. A client records each write with an unknown outcome before
// it sends the write, and again when it has the answer. Every entry is one write(2) call, so the journal
// is complete when SIGKILL ends the process.
type Journal struct {
	file   *os.File
	lastID atomic.Uint64
}

// CreateJournal creates the file of a journal.
func CreateJournal(path string) (*Journal, error) {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL|os.O_APPEND, 0o644)
	return &Journal{file: file}, err
}

// Record appends the entry, and gives it an ID if it has none. It panics if it cannot write, because a
// client must not go on without a record.
func (j *Journal) Record(entry *Entry) {
	if entry.ID == 0 {
		entry.ID = j.lastID.Add(1)
	}
	line, err := json.Marshal(entry)
	if err == nil {
		_, err = j.file.Write(append(line, '\n'))
	}
	if err != nil {
		panic(err)
	}
}

// Follower reads a journal while its client writes it.
type Follower struct {
	Path string
	// Entries holds the last entry of each ID.
	Entries []Entry

	offset    int64
	positions map[uint64]int
}

// Read takes in and returns the entries that have been added. It leaves an unfinished last line for later;
// if the client died there, it had not acted on that entry.
func (f *Follower) Read() (added []Entry, err error) {
	file, err := os.Open(f.Path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	text, err := io.ReadAll(io.NewSectionReader(file, f.offset, math.MaxInt64-f.offset))
	if err != nil {
		return nil, err
	}
	if f.positions == nil {
		f.positions = make(map[uint64]int)
	}
	for line := range bytes.Lines(text[:bytes.LastIndexByte(text, '\n')+1]) {
		var entry Entry
		if err := json.Unmarshal(line, &entry); err != nil {
			return nil, fmt.Errorf("%s: %w", f.Path, err)
		}
		if position, seen := f.positions[entry.ID]; seen {
			f.Entries[position] = entry
		} else {
			f.positions[entry.ID] = len(f.Entries)
			f.Entries = append(f.Entries, entry)
		}
		f.offset += int64(len(line))
		added = append(added, entry)
	}
	return added, nil
}
