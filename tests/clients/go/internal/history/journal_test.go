package history

import (
	"errors"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	tikverr "github.com/tikv/client-go/v2/error"
)

func TestJournalOfAKilledClientKeepsItsLastIntent(t *testing.T) {
	path := filepath.Join(t.TempDir(), "journal")
	journal, err := CreateJournal(path)
	require.NoError(t, err)
	answered := Entry{Operation: Operation{Invoke: 1, Outcome: Unknown, Op: Op{Kind: "put", Key: "k", Value: "a"}}}
	pending := Entry{Operation: Operation{Invoke: 2, Outcome: Unknown, Op: Op{Kind: "cas", Key: "k", Value: "b"}}}
	journal.Record(&answered)
	journal.Record(&pending)
	follower := Follower{Path: path}
	_, err = follower.Read()
	require.NoError(t, err)
	answered.Outcome, answered.Complete = OK, 3
	journal.Record(&answered)
	_, err = journal.file.WriteString(`{"id":2,"outcome":"o`)
	require.NoError(t, err)

	added, err := follower.Read()
	require.NoError(t, err)
	require.Equal(t, []Entry{answered}, added)
	require.Equal(t, []Entry{answered, pending}, follower.Entries)
}

func TestOnlyAnUndeterminedCommitIsUnknown(t *testing.T) {
	require.Equal(t, OK, OutcomeOfCommit(nil))
	require.Equal(t, Unknown, OutcomeOfCommit(fmt.Errorf("commit: %w", tikverr.ErrResultUndetermined)))
	require.Equal(t, Failed, OutcomeOfCommit(errors.New("tikv aborts txn: undetermined: no leader")))
}
