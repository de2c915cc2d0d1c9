package cribwork

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strconv"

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
	// ErrDenied means that the user lacks a right, or that a proxy does not admit the call.
	ErrDenied = errors.New("the user lacks a right")
	// ErrNotInteger means that a value is not a signed 64-bit number in decimal text.
	ErrNotInteger = errors.New("the value is not an integer")
	// ErrOverflow means that a sum needs more than 64 bits.
	ErrOverflow = errors.New("the sum needs more than 64 bits")
	// ErrTooOld means that garbage collection has passed a snapshot, or the position of a feed. A snapshot or a
	// transaction is also too old if its keys were destroyed or restored since it began, or if a rollback of all disks
	// has undone its time.
	ErrTooOld = errors.New("garbage collection has passed the timestamp")
	// ErrHistoryDestroyed means that a feed's position is from another cluster, from a clone, or from a time that a
	// rollback of all disks has undone. Or its keys were destroyed or restored after it.
	ErrHistoryDestroyed = errors.New("the history after the position is gone")
	// ErrKeyspaceNotFound means that the keyspace does not exist, or is disabled.
	ErrKeyspaceNotFound = errors.New("the keyspace does not exist")
	// ErrUnsupported means that some node runs a release without this call.
	ErrUnsupported = errors.New("a node runs an older release")
	// ErrLogDamaged means that a log's counter is not an integer from 0 up, or that the key of its next entry has a value.
	ErrLogDamaged = errors.New("the counter of a log does not match its entries")
	// ErrTooManyWaiters means that the nodes, or the user, have reached their limit of calls of [Txn.Wait].
	ErrTooManyWaiters = errors.New("too many transactions are waiting")
	// ErrCursorLost means that another consumer has opened a cursor, or that it has been deleted.
	ErrCursorLost = errors.New("the consumer has lost its cursor")
	// ErrClosed means that the client or the feed is closed, or that the transaction has ended.
	ErrClosed = errors.New("closed")
)

const (
	codeInvalid    = "CW-CLIENT-INVALID"
	codeNotInteger = "CW-ONESHOT-NOT-INTEGER"
	codeOverflow   = "CW-ONESHOT-OVERFLOW"
	codeProxy      = "CW-CLIENT-PROXY"
	codeUnknown    = "CW-CLIENT-UNKNOWN"
)

var kinds = map[string]error{
	"CW-AUTH-DENIED":            ErrDenied,
	"CW-FEED-FENCED":            ErrCursorLost,
	"CW-FEED-HISTORY-DESTROYED": ErrHistoryDestroyed,
	"CW-FEED-NO-CURSOR":         ErrCursorLost,
	"CW-FEED-TOO-OLD":           ErrTooOld,
	"CW-FEED-UNSUPPORTED":       ErrUnsupported,
	"CW-KEYSPACE-NOT-FOUND":     ErrKeyspaceNotFound,
	"CW-KEYSPACE-UNSUPPORTED":   ErrUnsupported,
	"CW-LOG-COUNTER":            ErrLogDamaged,
	"CW-LOG-ENTRY-TAKEN":        ErrLogDamaged,
	"CW-ONESHOT-TOO-LARGE":      ErrInvalid,
	"CW-ONESHOT-UNSUPPORTED":    ErrUnsupported,
	"CW-SERVER-NOT-AGREED":      ErrUnsupported,
	"CW-TXN-TOO-OLD":            ErrTooOld,
	"CW-WAIT-LIMIT":             ErrTooManyWaiters,
	codeNotInteger:              ErrNotInteger,
	codeOverflow:                ErrOverflow,
}

var kindsByStatus = map[codes.Code]error{codes.InvalidArgument: ErrInvalid, codes.PermissionDenied: ErrDenied}

var statusOfHTTP = map[int]codes.Code{
	http.StatusUnauthorized:          codes.PermissionDenied,
	http.StatusForbidden:             codes.PermissionDenied,
	http.StatusProxyAuthRequired:     codes.PermissionDenied,
	http.StatusRequestEntityTooLarge: codes.InvalidArgument,
	http.StatusTooManyRequests:       codes.ResourceExhausted,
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

// isRefusal says that a node, a proxy or this client has stated that the request has changed nothing.
func (e *Error) isRefusal() bool {
	return e.Code != codeUnknown && (e.Code != "" || e.kind != nil)
}

// blamesNode says that another node may do better.
func (e *Error) blamesNode() bool {
	return !e.isRefusal() || e.status == codes.Unavailable || e.status == codes.DeadlineExceeded
}

func (e *Error) isRetryable() bool {
	return e.blamesNode() || e.status == codes.Aborted || e.status == codes.ResourceExhausted
}

// fromNode returns the error that a node has reported, or nil if the status comes from gRPC or from a proxy.
func fromNode(err error, trailer metadata.MD) *Error {
	first := func(name string) string {
		if values := trailer[name]; len(values) > 0 {
			return values[0]
		}
		return ""
	}
	code := first("cribwork-code")
	if code == "" {
		return nil
	}
	found := status.Convert(err)
	if found.Code() == codes.InvalidArgument && unknownActionForm.MatchString(found.Message()) {
		return needsUpgrade("a time to live, an append, or a condition in a transaction")
	}
	return coded(found.Code(), code, found.Message(), first("cribwork-hint"))
}

// To an older node, a change of a newer kind seems to have no action. This client sends none that really has none.
var unknownActionForm = regexp.MustCompile(`change \d+ needs put, delete`)

func needsUpgrade(what string) *Error {
	return &Error{
		Message: "a node runs an older release, and all nodes must be upgraded for " + what,
		Hint:    "upgrade all nodes, and turn hold_features off",
		kind:    ErrUnsupported,
		status:  codes.Unimplemented,
	}
}

func coded(status codes.Code, code, message, hint string) *Error {
	kind := kinds[code]
	if kind == nil {
		kind = kindsByStatus[status]
	}
	return &Error{Code: code, Message: message, Hint: hint, kind: kind, status: status}
}

// gRPC reports the HTTP status of a proxy only in its message.
var httpStatusForm = regexp.MustCompile(`(?:HTTP status code received from server:|connect handshake, response: \\*"HTTP/1\.[01]) (\d{3})`)

// statusClientClosed is nginx's status for a call that it has given up.
const statusClientClosed = 499

// fromStatus returns the failure for a status without Cribwork's metadata.
func fromStatus(err error) *Error {
	found := status.Convert(err)
	httpStatus := 0
	if match := httpStatusForm.FindStringSubmatch(found.Message()); match != nil {
		httpStatus, _ = strconv.Atoi(match[1]) // The form allows only digits.
	}
	switch {
	case httpStatus == http.StatusNotFound || found.Code() == codes.Unimplemented:
		return &Error{
			Message: "the node does not know this call",
			Hint:    "check that the endpoint is a node's gRPC port, and upgrade all nodes",
			kind:    ErrUnsupported,
			status:  codes.Unimplemented,
		}
	case isHTTPRefusal(httpStatus):
		return refusal(cmp.Or(statusOfHTTP[httpStatus], codes.FailedPrecondition), fmt.Sprint("HTTP status ", httpStatus))
	case found.Code() == codes.PermissionDenied || found.Code() == codes.Unauthenticated:
		return refusal(codes.PermissionDenied, found.Message())
	}
	return &Error{Message: found.Message(), status: found.Code()}
}

// isHTTPRefusal is false for the statuses after which the proxy may have passed the request on.
func isHTTPRefusal(httpStatus int) bool {
	hasGivenUp := httpStatus == http.StatusRequestTimeout || httpStatus == statusClientClosed
	return http.StatusMultipleChoices <= httpStatus && httpStatus < http.StatusInternalServerError && !hasGivenUp
}

func refusal(status codes.Code, reason string) *Error {
	hint := "check the proxy's rules, and its limit on the size of a request"
	return coded(status, codeProxy, "a proxy has refused the call: "+reason, hint)
}

func invalid(format string, arguments ...any) *Error {
	return &Error{Code: codeInvalid, Message: fmt.Sprintf(format, arguments...), kind: ErrInvalid}
}

func closed(what string) *Error {
	return &Error{Code: "CW-CLIENT-FINISHED", Message: what, kind: ErrClosed}
}

// expired is the error of a call whose time has ended. It names the failures that are not nil, in the order of time.
func expired(why error, failures ...*Error) *Error {
	e := &Error{Code: "CW-CLIENT-TIMEOUT", Message: why.Error(), kind: why}
	introduction := "; last failure: "
	for _, failure := range failures {
		if failure != nil {
			e.Message += introduction + failure.summary()
			e.Hint = cmp.Or(e.Hint, failure.Hint)
			introduction = "; then: "
		}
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
