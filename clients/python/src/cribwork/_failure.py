"""What the failure of one attempt means."""

from . import errors

_ERRORS: dict[str, type[errors.Error]] = {
    "CW-AUTH-DENIED": errors.Denied,
    "CW-FEED-HISTORY-DESTROYED": errors.HistoryDestroyed,
    "CW-FEED-TOO-OLD": errors.TooOld,
    "CW-FEED-UNSUPPORTED": errors.Unsupported,
    "CW-KEYSPACE-NOT-FOUND": errors.KeyspaceNotFound,
    "CW-KEYSPACE-UNSUPPORTED": errors.Unsupported,
    "CW-ONESHOT-NOT-INTEGER": errors.NotInteger,
    "CW-ONESHOT-OVERFLOW": errors.Overflow,
    "CW-ONESHOT-TOO-LARGE": errors.InvalidRequest,
    "CW-ONESHOT-UNSUPPORTED": errors.Unsupported,
    "CW-SERVER-NOT-AGREED": errors.Unsupported,
    "CW-TXN-TOO-OLD": errors.TooOld,
}


class Failure(Exception):
    """A gRPC status, by its name, with Cribwork's metadata."""

    def __init__(self, status: str, message: str, code: str = "", hint: str = "") -> None:
        super().__init__(message)
        self.status, self.message, self.code, self.hint = status, message, code, hint
        self.was_sent = True

    @property
    def is_lost(self) -> bool:
        """Whether the request may have taken effect, if it was sent."""
        return self.code == errors.OutcomeUnknown.code or not (self.code or self.status == "UNIMPLEMENTED")

    @property
    def blames_node(self) -> bool:
        return self.is_lost or self.status in ("UNAVAILABLE", "DEADLINE_EXCEEDED")

    @property
    def is_retryable(self) -> bool:
        return self.blames_node or self.status in ("ABORTED", "RESOURCE_EXHAUSTED")

    def error(self) -> errors.Error:
        if self.status == "UNIMPLEMENTED" and not self.code:
            hint = "check that the endpoint is a node's gRPC port, and upgrade all nodes"
            return errors.Unsupported(f"the node does not know this call: {self.message}", hint=hint)
        other = errors.InvalidRequest if self.status == "INVALID_ARGUMENT" else errors.Error
        return _ERRORS.get(self.code, other)(self.message, code=self.code, hint=self.hint)


def violation(what: str) -> errors.Error:
    return errors.Error(f"the node's response {what}", code="CW-CLIENT-PROTOCOL")


def unknown(cause: errors.Error) -> errors.OutcomeUnknown:
    error = errors.OutcomeUnknown(
        f"the outcome is unknown: {cause.message}", hint="read the keys before you write them again"
    )
    error.__cause__ = cause
    return error
