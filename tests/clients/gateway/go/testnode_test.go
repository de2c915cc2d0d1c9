package gateway

import (
	"os"
	"strings"
	"testing"
	"time"

	"cribwork.invalid/cribwork.git/clients/go/cribworktest"
)

func TestATestNodeHasItsOwnDataAndLeavesNone(t *testing.T) {
	directory, key := t.TempDir(), []byte("a")
	t.Setenv("TMPDIR", directory)
	// The variables of a real node must not reach these.
	t.Setenv("CRIBWORK_LOG_LEVEL", "no such=level")
	t.Run("two nodes", func(t *testing.T) {
		first, second := cribworktest.Open(t), cribworktest.Open(t)
		expectError(t, first.PutWithTTL(t.Context(), key, key, time.Hour), nil)
		expect(t, string(must(first.Get(t.Context(), key))), "a")
		expect(t, must(second.Get(t.Context(), key)) == nil, true)
		expectError(t, first.Delete(t.Context(), key), nil)
		expect(t, must(first.Get(t.Context(), key)) == nil, true)
		expect(t, len(must(os.ReadDir(directory))), 2)
	})
	expect(t, len(must(os.ReadDir(directory))), 0)
}

func TestATestNodeSaysWhyItCannotStart(t *testing.T) {
	_, err := cribworktest.Start("--no-such-flag")
	expect(t, strings.Contains(err.Error(), "--no-such-flag"), true)
	t.Setenv("CRIBWORK", "no-such-program")
	_, err = cribworktest.Start()
	expect(t, strings.Contains(err.Error(), "name it in CRIBWORK"), true)
}
