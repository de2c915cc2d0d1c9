package cribwork

import (
	"errors"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// The kinds of [Error], for [errors.Is]. A call that times out matches [context.DeadlineExceeded], and one that
// is cancelled [context.Canceled]. An error has at most one kind.
var (
	// ErrOutcomeUnknown means that the changes may have been made, or may still be made.
	ErrOutcomeUnknown = errors.New("the outcome is unknown")
	// ErrInvalid means that a request is malformed or past a limit. The message names the limit.
	ErrInvalid = errors.New("the request is invalid")
	// ErrDenied means that the user lacks a right.
	ErrDenied = errors.New("the user lacks a right")
	// ErrNotInteger means that a value is not a signed 64-bit number in decimal text.
	ErrNotInteger = errors.New("the value is not an integer")
	// ErrOverflow means that a sum needs more than 64 bits.
	ErrOverflow = errors.New("the sum needs more than 64 bits")
	// ErrTooOld means that garbage collection has passed a snapshot, or the position of a feed.
	ErrTooOld = errors.New("garbage collection has passed the timestamp")
	// ErrHistoryDestroyed means that a feed's position is from another cluster, or precedes a restore of its keys.
	ErrHistoryDestroyed = errors.New("the history after the position is gone")
	// ErrKeyspaceNotFound means that the keyspace does not exist, or is disabled.
	ErrKeyspaceNotFound = errors.New("the keyspace does not exist")
	// ErrUnsupported means that some node runs a release without this call.
	ErrUnsupported = errors.New("a node runs an older release")
	// ErrClosed means that the client or the feed is closed, or that the transaction has ended.
	ErrClosed = errors.New("closed")
)

const (
	codeInvalid    = "CW-CLIENT-INVALID"
	codeNotInteger = "CW-ONESHOT-NOT-INTEGER"
	codeOverflow   = "CW-ONESHOT-OVERFLOW"
	codeUnknown    = "CW-CLIENT-UNKNOWN"
)

var kinds = map[string]error{
	"CW-AUTH-DENIED":            ErrDenied,
	"CW-FEED-HISTORY-DESTROYED": ErrHistoryDestroyed,
	"CW-FEED-TOO-OLD":           ErrTooOld,
	"CW-FEED-UNSUPPORTED":       ErrUnsupported,
	"CW-KEYSPACE-NOT-FOUND":     ErrKeyspaceNotFound,
	"CW-KEYSPACE-UNSUPPORTED":   ErrUnsupported,
	"CW-ONESHOT-TOO-LARGE":      ErrInvalid,
	"CW-ONESHOT-UNSUPPORTED":    ErrUnsupported,
	"CW-SERVER-NOT-AGREED":      ErrUnsupported,
	"CW-TXN-TOO-OLD":            ErrTooOld,
	codeNotInteger:              ErrNotInteger,
	codeOverflow:                ErrOverflow,
}

// Error is the failure of a call.
type Error struct {
	// Code is stable, such as CW-AUTH-DENIED; see docs/reference/errors.md. It may be empty.
	Code    string
	Message string
	// Hint says what to do. It may be empty.
	Hint string

	kind   error
	status codes.Code
}

func (e *Error) Error() string {
	text := "cribwork: " + e.summary()
	if e.Hint != "" {
		text += "; hint: " + e.Hint
	}
	return text
}

// Unwrap returns the kind of the error, or nil.
func (e *Error) Unwrap() error { return e.kind }

func (e *Error) summary() string {
	if e.Code == "" {
		return e.Message
	}
	return e.Message + " (" + e.Code + ")"
}

// isLost says that the request may have taken effect.
func (e *Error) isLost() bool {
	return e.Code == codeUnknown || e.Code == "" && e.kind == nil
}

// blamesNode says that another node may do better.
func (e *Error) blamesNode() bool {
	return e.isLost() || e.status == codes.Unavailable || e.status == codes.DeadlineExceeded
}

func (e *Error) isRetryable() bool {
	return e.blamesNode() || e.status == codes.Aborted || e.status == codes.ResourceExhausted
}

func fromStatus(err error, trailer metadata.MD) *Error {
	first := func(name string) string {
		if values := trailer[name]; len(values) > 0 {
			return values[0]
		}
		return ""
	}
	found := status.Convert(err)
	e := &Error{Code: first("cribwork-code"), Message: found.Message(), Hint: first("cribwork-hint"), status: found.Code()}
	switch e.kind = kinds[e.Code]; {
	case e.kind != nil:
	case e.status == codes.InvalidArgument && e.Code != "":
		e.kind = ErrInvalid
	case e.status == codes.Unimplemented:
		e.kind, e.Message = ErrUnsupported, "the node does not know this call"
		e.Hint = "check that the endpoint is a node's gRPC port, and upgrade all nodes"
	}
	return e
}

func invalid(format string, arguments ...any) *Error {
	return &Error{Code: codeInvalid, Message: fmt.Sprintf(format, arguments...), kind: ErrInvalid}
}

func closed(what string) *Error {
	return &Error{Code: "CW-CLIENT-FINISHED", Message: what, kind: ErrClosed}
}

// expired is the error of a call whose context has ended. last is its last failure, if any.
func expired(why error, last *Error) *Error {
	e := &Error{Code: "CW-CLIENT-TIMEOUT", Message: why.Error(), kind: why}
	if last != nil {
		e.Message, e.Hint = e.Message+"; last failure: "+last.summary(), last.Hint
	}
	return e
}

// unknown hides the kind of the cause, because that would say that nothing has changed.
func unknown(cause *Error) *Error {
	return &Error{
		Code:    codeUnknown,
		Message: "the outcome is unknown: " + cause.summary(),
		Hint:    "read the keys before you write them again",
		kind:    ErrOutcomeUnknown,
	}
}

func violation(what string) *Error {
	return &Error{Code: "CW-CLIENT-PROTOCOL", Message: "the node's response " + what}
}

// at names the endpoint in a failure of the connection.
func (e *Error) at(address string) *Error {
	if e.Code == "" {
		e.Message = address + ": " + e.Message
	}
	return e
}
