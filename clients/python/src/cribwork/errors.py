"""The exceptions of this package. After any of them except `OutcomeUnknown`, the transaction has changed nothing."""


class Error(Exception):
    """The base class of this package's errors."""

    code = ""
    """A stable code, such as `CW-AUTH-DENIED`. It may be empty."""

    def __init__(self, message: str, *, code: str = "", hint: str = "") -> None:
        super().__init__(message)
        self.message = message
        """What has gone wrong."""
        self.code = code or self.code
        self.hint = hint
        """What to do about it. It may be empty."""

    def __str__(self) -> str:
        return self.message + (f" ({self.code})" if self.code else "") + (f"; hint: {self.hint}" if self.hint else "")


class OutcomeUnknown(Error):
    """The client could not learn the outcome of a write. **The changes may have been made, or may still be made.**"""

    code = "CW-CLIENT-UNKNOWN"


class DeadlineExceeded(Error, TimeoutError):
    """The call has not succeeded within its timeout. The message has its last failure."""

    code = "CW-CLIENT-TIMEOUT"


class InvalidRequest(Error):
    """The request is malformed or past a limit, which the message names."""

    code = "CW-CLIENT-INVALID"


class Denied(Error):
    """The user lacks a right, or a proxy does not admit the call."""


class NotInteger(Error):
    """A value is not a signed 64-bit number in decimal text."""

    code = "CW-ONESHOT-NOT-INTEGER"


class Overflow(Error):
    """A number or a sum needs more than 64 bits."""

    code = "CW-ONESHOT-OVERFLOW"


class LogDamaged(Error):
    """An append has failed. A program has overwritten the log's counter, or written the key of its next entry."""


class TooManyWaiters(Error):
    """The node, or the user, has as many waiting transactions as it may have."""

    code = "CW-WAIT-LIMIT"


class TooOld(Error):
    """Garbage collection has passed a snapshot, or the position of a feed.

    A snapshot or a transaction is also too old if its keys were destroyed or restored since it began, or if a rollback
    of all disks has undone its time.
    """


class HistoryDestroyed(Error):
    """The position of a feed is from another history, or its keys were destroyed or restored after it.

    Another history is that of another cluster or of a clone, or one that a rollback of all disks has undone.
    """


class Fenced(Error):
    """Another consumer has opened the cursor."""

    code = "CW-FEED-FENCED"


class KeyspaceNotFound(Error):
    """The keyspace does not exist, or is disabled."""


class Unsupported(Error):
    """Some node runs a release without this call."""


class Closed(Error):
    """The client or the feed is closed, or the transaction has ended."""

    code = "CW-CLIENT-FINISHED"
