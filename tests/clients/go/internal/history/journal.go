package history

import (
	"bytes"
	"encoding/json"
	"fmt"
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

// ReadJournal returns the last entry of each ID. It ignores an unfinished last line: the client had not
// acted on that entry yet.
func ReadJournal(path string) ([]Entry, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var entries []Entry
	positions := make(map[uint64]int)
	for line := range bytes.Lines(text[:bytes.LastIndexByte(text, '\n')+1]) {
		var entry Entry
		if err := json.Unmarshal(line, &entry); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		if position, seen := positions[entry.ID]; seen {
			entries[position] = entry
		} else {
			positions[entry.ID] = len(entries)
			entries = append(entries, entry)
		}
	}
	return entries, nil
}
