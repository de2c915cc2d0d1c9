package cribwork

import (
	"bytes"
	"errors"
	"math"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	pb "cribwork.invalid/cribwork.git/clients/go/proto/coordinatorpb"
)

func TestAnUnmetConditionIsFinalUnlessAResponseWasLost(t *testing.T) {
	unmet := respond(&pb.CommitResponse{Outcome: &pb.CommitResponse_Unmet{Unmet: &pb.Unmet{Condition: 1}}})
	for name, replies := range map[string][]reply{"at once": {unmet}, "refused": {busy, unmet}, "lost": {lose, unmet}} {
		runs := 0
		err := open(t, "", serve(t, append([]reply{timestamp}, replies...)...).address).write(t.Context(), func(tx *Txn) {
			runs++
			tx.Add(key, -1)
			tx.Expect(IfAtMost(key, 9), IfAtLeast(key, 1))
		})
		var found *UnmetError
		isUnmet := errors.As(err, &found) && found.Condition == 1
		if isLost := name == "lost"; runs != 1 || isUnmet == isLost || errors.Is(err, ErrOutcomeUnknown) != isLost {
			t.Errorf("%s: after %d runs: %v", name, runs, err)
		}
	}
}

func TestAnInvalidOperationSendsNothing(t *testing.T) {
	db := open(t, "", serve(t, denied).address)
	ops := []Op{Delete(key).WithTTL(time.Hour), Get(key).WithTTL(time.Hour), IfAbsent(key).WithTTL(time.Hour)}
	changes := []func(*Txn){func(tx *Txn) { tx.Expect(Put(key, key)) }}
	for _, ttl := range []time.Duration{0, -time.Second, time.Millisecond - 1, TTLMax + 1} {
		ops = append(ops, Put(key, key).WithTTL(ttl), Receipt(key).WithTTL(ttl))
		changes = append(changes,
			func(tx *Txn) { tx.PutWithTTL(key, key, ttl) },
			func(tx *Txn) { tx.AppendWithTTL(key, key, ttl) })
	}
	for i, op := range ops {
		if _, err := db.Apply(t.Context(), Add(key, 1), op); !errors.Is(err, ErrInvalid) {
			t.Errorf("operation %d: %v", i, err)
		}
	}
	for i, change := range changes {
		if err := db.write(t.Context(), func(tx *Txn) { change(tx); tx.Put(key, key) }); !errors.Is(err, ErrInvalid) {
			t.Errorf("change %d: %v", i, err)
		}
	}
}

func TestAnOlderNodeAsksForAnUpgrade(t *testing.T) {
	older := func(stream grpc.ServerStream) error {
		stream.SetTrailer(metadata.Pairs("cribwork-code", codeInvalid))
		return status.Error(codes.InvalidArgument, "invalid request: change 0 needs put, delete (true), add, min or max")
	}
	err := open(t, "", serve(t, timestamp, older).address).PutWithTTL(t.Context(), key, key, time.Hour)
	if !errors.Is(err, ErrUnsupported) || !strings.Contains(err.Error(), "all nodes must be upgraded") {
		t.Error(err)
	}
}

func TestLogKeysSortByNumberWithinTheirSpan(t *testing.T) {
	contains := func(span Span, key []byte) bool { return bytes.Compare(span.Start, key) <= 0 && span.endsAfter(key) }
	for _, number := range []int64{1, 254, 255, 256, 65_535, 65_536, math.MaxInt64} {
		entry := LogKey(key, number)
		if must(LogNumber(key, entry)) != number || !contains(LogSpan(key, number-1), entry) || contains(LogSpan(key, number), entry) {
			t.Errorf("entry %d is %q", number, entry)
		}
	}
	for _, other := range []string{"", "k", "k\xff", "k\x14", "k\x15", "k\x16\x00\x01", "j\x15\x01"} {
		if _, err := LogNumber(key, []byte(other)); !errors.Is(err, ErrInvalid) {
			t.Errorf("%q: %v", other, err)
		}
	}
	if contains(LogSpan(key, 0), []byte("k\xff")) {
		t.Error("the span has the counter")
	}
}

func TestKeysAreShownAsTuplesOrAsText(t *testing.T) {
	for packed, wanted := range map[string]string{
		"\x02user\x00\x150":                    `("user", 48)`,
		"\x02orders\x00":                       `("orders",)`,
		"\x01\xff\x00\x05\x00\xff\x27\x00":     `(b"\xff", (None, True))`,
		"\x02orders\x00\xff":                   `("orders",)+0xff`,
		"\x02\\a\a\x00\x01ä\x00":               `("\\a\x07", b"\xc3\xa4")`,
		"\x20\x3f\xff\xff\xff\x26":             `(Float32(-2.0), False)`,
		"\x00\x00\x15\x01":                     `"\x00\x00\x15\x01"`,
		"\xff":                                 `"\xff"`,
		"\x21\xc0\x00\x00\x00\x00\x00\x00\x00": `(2.0,)`,
		"user/48":                              `"user/48"`,
		"0123456789abcdefg":                    `"0123456789abcdefg"`,
		"\x02open":                             `"\x02open"`,
		"":                                     `""`,
	} {
		if found := FormatKey([]byte(packed)); found != wanted {
			t.Errorf("found %s, wanted %s", found, wanted)
		}
	}
	long := &UnmetError{Found: KeyState{Key: []byte("\x02" + strings.Repeat("é", 1000) + "\x00")}}
	if text := long.Error(); !strings.HasSuffix(text, `("`+strings.Repeat("é", briefRunesMax-2)+"...") {
		t.Error(text)
	}
}
