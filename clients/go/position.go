package cribwork

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"regexp"
	"slices"
	"strconv"

	pb "cribwork.invalid/cribwork.git/clients/go/proto/feedpb"
)

// Position is a point in the order of a feed. Store its text to resume there.
type Position struct {
	// The position is after all changes that committed at or below Timestamp, unless it is within a transaction.
	Timestamp uint64
	// Cluster lets other clusters refuse the position. It is 0 if it is not known.
	Cluster uint64
	// History does the same for clones of that cluster, which run on copies of its disks.
	History uint64

	// If startTS is not 0, these identify the last change before the position.
	startTS uint64
	key     string
}

var positionForm = regexp.MustCompile(`^(\d+)(?:@(\d+)(?:\.(\d+))?(?:/(\d+)/((?:[0-9a-f]{2})*))?)?$`)

// ParsePosition reads the result of [Position.String], or a position that `cribwork feed follow` has printed.
func ParsePosition(text string) (Position, error) {
	parts := positionForm.FindStringSubmatch(text)
	if parts == nil {
		return Position{}, invalid("%.100q is not a position", text)
	}
	key, _ := hex.DecodeString(parts[5]) // The form allows only pairs of digits.
	p := Position{key: string(key)}
	for i, field := range []*uint64{&p.Timestamp, &p.Cluster, &p.History, &p.startTS} {
		var err error
		if *field, err = strconv.ParseUint("0"+parts[1+i], 10, 64); err != nil {
			return Position{}, invalid("%.100q is not a position", text)
		}
	}
	return p, nil
}

// String returns TIMESTAMP@CLUSTER.HISTORY for a checkpoint, without the history if that is not known. The position
// after a change has two more parts.
func (p Position) String() string {
	text := fmt.Sprintf("%d@%d", p.Timestamp, p.Cluster)
	if p.History != 0 {
		text += fmt.Sprintf(".%d", p.History)
	}
	if p.startTS != 0 {
		text += fmt.Sprintf("/%d/%x", p.startTS, p.key)
	}
	return text
}

// outer returns the position as a node takes it, with the prefix of the keyspace. The zero value gives nil.
func (p Position) outer(prefix []byte) *pb.Position {
	switch {
	case p == (Position{}):
		return nil
	case p.startTS == 0:
		return &pb.Position{Ts: p.Timestamp}
	}
	return &pb.Position{Ts: p.Timestamp, StartTs: p.startTS, Key: slices.Concat(prefix, []byte(p.key))}
}

// positionOf is the reverse of [Position.outer].
func positionOf(outer *pb.Position, prefix []byte) Position {
	return Position{Timestamp: outer.GetTs(), startTS: outer.GetStartTs(), key: string(bytes.TrimPrefix(outer.GetKey(), prefix))}
}

// MarshalText implements [encoding.TextMarshaler].
func (p Position) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// UnmarshalText implements [encoding.TextUnmarshaler].
func (p *Position) UnmarshalText(text []byte) (err error) {
	*p, err = ParsePosition(string(text))
	return err
}
