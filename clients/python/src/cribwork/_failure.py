"""What the failure of one attempt means. docs/contributing/design/clients.md has the rules."""

import re

from . import errors

_ERRORS: dict[str, type[errors.Error]] = {
    "CW-AUTH-DENIED": errors.Denied,
    "CW-FEED-FENCED": errors.Fenced,
    "CW-FEED-HISTORY-DESTROYED": errors.HistoryDestroyed,
    "CW-FEED-TOO-OLD": errors.TooOld,
    "CW-FEED-UNSUPPORTED": errors.Unsupported,
    "CW-KEYSPACE-NOT-FOUND": errors.KeyspaceNotFound,
    "CW-KEYSPACE-UNSUPPORTED": errors.Unsupported,
    "CW-LOG-COUNTER": errors.LogDamaged,
    "CW-LOG-ENTRY-TAKEN": errors.LogDamaged,
    "CW-ONESHOT-NOT-INTEGER": errors.NotInteger,
    "CW-ONESHOT-OVERFLOW": errors.Overflow,
    "CW-ONESHOT-TOO-LARGE": errors.InvalidRequest,
    "CW-ONESHOT-UNSUPPORTED": errors.Unsupported,
    "CW-SERVER-NOT-AGREED": errors.Unsupported,
    "CW-TXN-TOO-OLD": errors.TooOld,
    "CW-WAIT-LIMIT": errors.TooManyWaiters,
}
_ERRORS_BY_STATUS: dict[str, type[errors.Error]] = {
    "INVALID_ARGUMENT": errors.InvalidRequest,
    "PERMISSION_DENIED": errors.Denied,
}

# A node of an older release sees a change without an action, which this client never sends.
_UNKNOWN_ACTION = re.compile(r"change \d+ needs put, delete")

_PROXY_CODE = "CW-CLIENT-PROXY"
# gRPC reports the HTTP status of a proxy, and that it has no connection for a call, only in its message.
_HTTP_STATUS = re.compile(r"(?:http2 header with status:|HTTP proxy returned response code) (\d{3})")
_NOT_CONNECTED = ("failed to connect to all addresses", "DNS resolution failed", "errors resolving")
# With the others, the proxy may have passed the request on. 408 and 499 say that it has given up.
_HTTP_REFUSALS = frozenset(range(300, 500)) - {408, 499}
_STATUS_OF_HTTP = {
    401: "PERMISSION_DENIED",
    403: "PERMISSION_DENIED",
    407: "PERMISSION_DENIED",
    413: "INVALID_ARGUMENT",
    429: "RESOURCE_EXHAUSTED",
}
_HTTP_NOT_FOUND = 404


class Failure(Exception):
    """A gRPC status, by its name, with Cribwork's metadata. With `was_sent` false, no node has seen the request."""

    def __init__(self, status: str, message: str, code: str = "", hint: str = "", *, was_sent: bool = True) -> None:
        super().__init__(message)
        self.status = status
        self.message = message
        self.code = code
        self.hint = hint
        self.was_sent = was_sent

    @property
    def _is_refusal(self) -> bool:
        """Whether a node or a proxy has said that the request has changed nothing."""
        return self.code != errors.OutcomeUnknown.code and (bool(self.code) or self.status == "UNIMPLEMENTED")

    @property
    def is_lost(self) -> bool:
        """Whether the request may have taken effect."""
        return self.was_sent and not self._is_refusal

    @property
    def blames_node(self) -> bool:
        """Whether another node may do better."""
        return not self._is_refusal or self.status in ("UNAVAILABLE", "DEADLINE_EXCEEDED")

    @property
    def is_retryable(self) -> bool:
        # Waiters may stay for hours, so a place is unlikely to become free.
        is_busy = self.status in ("ABORTED", "RESOURCE_EXHAUSTED") and self.code != errors.TooManyWaiters.code
        return self.blames_node or is_busy

    def error(self) -> errors.Error:
        if self.status == "UNIMPLEMENTED" and not self.code:
            hint = "check that the endpoint is a node's gRPC port, and upgrade all nodes"
            return errors.Unsupported(f"the node does not know this call: {self.message}", hint=hint)
        if self.status == "INVALID_ARGUMENT" and _UNKNOWN_ACTION.search(self.message):
            message = "the node's release has no expiry, no logs, and no conditions in a transaction"
            return errors.Unsupported(message, code="CW-SERVER-NOT-AGREED", hint="upgrade all nodes")
        kind = _ERRORS.get(self.code) or _ERRORS_BY_STATUS.get(self.status, errors.Error)
        return kind(self.message, code=self.code, hint=self.hint)


def unsent(message: str, hint: str = "") -> Failure:
    return Failure("UNAVAILABLE", message, hint=hint, was_sent=False)


def from_status(status: str, message: str) -> Failure:
    """Return the failure for a status without Cribwork's metadata, which comes from gRPC or from a proxy."""
    match = _HTTP_STATUS.search(message)
    http_status = int(match[1]) if match else 0
    if http_status == _HTTP_NOT_FOUND:
        return Failure("UNIMPLEMENTED", message)
    if http_status in _HTTP_REFUSALS:
        return _refusal(_STATUS_OF_HTTP.get(http_status, "FAILED_PRECONDITION"), f"HTTP status {http_status}")
    if status in ("PERMISSION_DENIED", "UNAUTHENTICATED"):
        return _refusal("PERMISSION_DENIED", message)
    return Failure(status, message, was_sent=not message.startswith(_NOT_CONNECTED))


def _refusal(status: str, reason: str) -> Failure:
    hint = "check the proxy's rules, and its limit on the size of a request"
    return Failure(status, f"a proxy has refused the call: {reason}", _PROXY_CODE, hint)


def violation(what: str) -> errors.Error:
    return errors.Error(f"the node's response {what}", code="CW-CLIENT-PROTOCOL")


def unknown(cause: errors.Error) -> errors.OutcomeUnknown:
    error = errors.OutcomeUnknown(
        f"the outcome is unknown: {cause.message}", hint="read the keys before you write them again"
    )
    error.__cause__ = cause
    return error
