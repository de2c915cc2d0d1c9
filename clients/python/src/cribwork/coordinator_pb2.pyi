from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ReadRequest(_message.Message):
    __slots__ = ("keyspace", "read_ts", "keys", "scans")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    READ_TS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    SCANS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    read_ts: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    scans: _containers.RepeatedCompositeFieldContainer[Scan]
    def __init__(self, keyspace: _Optional[str] = ..., read_ts: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., scans: _Optional[_Iterable[_Union[Scan, _Mapping]]] = ...) -> None: ...

class Span(_message.Message):
    __slots__ = ("start", "end")
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    start: bytes
    end: bytes
    def __init__(self, start: _Optional[bytes] = ..., end: _Optional[bytes] = ...) -> None: ...

class Scan(_message.Message):
    __slots__ = ("span", "limit", "reverse", "keys_only")
    SPAN_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    REVERSE_FIELD_NUMBER: _ClassVar[int]
    KEYS_ONLY_FIELD_NUMBER: _ClassVar[int]
    span: Span
    limit: int
    reverse: bool
    keys_only: bool
    def __init__(self, span: _Optional[_Union[Span, _Mapping]] = ..., limit: _Optional[int] = ..., reverse: _Optional[bool] = ..., keys_only: _Optional[bool] = ...) -> None: ...

class ReadResponse(_message.Message):
    __slots__ = ("read_ts", "keys", "pages", "keyspace_prefix")
    READ_TS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    PAGES_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_PREFIX_FIELD_NUMBER: _ClassVar[int]
    read_ts: int
    keys: _containers.RepeatedCompositeFieldContainer[KeyState]
    pages: _containers.RepeatedCompositeFieldContainer[Page]
    keyspace_prefix: bytes
    def __init__(self, read_ts: _Optional[int] = ..., keys: _Optional[_Iterable[_Union[KeyState, _Mapping]]] = ..., pages: _Optional[_Iterable[_Union[Page, _Mapping]]] = ..., keyspace_prefix: _Optional[bytes] = ...) -> None: ...

class Page(_message.Message):
    __slots__ = ("rows", "rest")
    ROWS_FIELD_NUMBER: _ClassVar[int]
    REST_FIELD_NUMBER: _ClassVar[int]
    rows: _containers.RepeatedCompositeFieldContainer[Row]
    rest: Span
    def __init__(self, rows: _Optional[_Iterable[_Union[Row, _Mapping]]] = ..., rest: _Optional[_Union[Span, _Mapping]] = ...) -> None: ...

class Row(_message.Message):
    __slots__ = ("key", "value", "deadline_ms")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    value: bytes
    deadline_ms: int
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., deadline_ms: _Optional[int] = ...) -> None: ...

class CommitRequest(_message.Message):
    __slots__ = ("keyspace", "read_ts", "id", "read_keys", "read_spans", "changes", "ticket")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    READ_TS_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    READ_KEYS_FIELD_NUMBER: _ClassVar[int]
    READ_SPANS_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    TICKET_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    read_ts: int
    id: bytes
    read_keys: _containers.RepeatedScalarFieldContainer[bytes]
    read_spans: _containers.RepeatedCompositeFieldContainer[Span]
    changes: _containers.RepeatedCompositeFieldContainer[Change]
    ticket: Ticket
    def __init__(self, keyspace: _Optional[str] = ..., read_ts: _Optional[int] = ..., id: _Optional[bytes] = ..., read_keys: _Optional[_Iterable[bytes]] = ..., read_spans: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., changes: _Optional[_Iterable[_Union[Change, _Mapping]]] = ..., ticket: _Optional[_Union[Ticket, _Mapping]] = ...) -> None: ...

class CommitResponse(_message.Message):
    __slots__ = ("committed", "conflict", "unmet")
    COMMITTED_FIELD_NUMBER: _ClassVar[int]
    CONFLICT_FIELD_NUMBER: _ClassVar[int]
    UNMET_FIELD_NUMBER: _ClassVar[int]
    committed: Committed
    conflict: Conflict
    unmet: Unmet
    def __init__(self, committed: _Optional[_Union[Committed, _Mapping]] = ..., conflict: _Optional[_Union[Conflict, _Mapping]] = ..., unmet: _Optional[_Union[Unmet, _Mapping]] = ...) -> None: ...

class Committed(_message.Message):
    __slots__ = ("commit_ts", "repeated", "numbers")
    COMMIT_TS_FIELD_NUMBER: _ClassVar[int]
    REPEATED_FIELD_NUMBER: _ClassVar[int]
    NUMBERS_FIELD_NUMBER: _ClassVar[int]
    commit_ts: int
    repeated: bool
    numbers: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, commit_ts: _Optional[int] = ..., repeated: _Optional[bool] = ..., numbers: _Optional[_Iterable[int]] = ...) -> None: ...

class Conflict(_message.Message):
    __slots__ = ("key", "ticket")
    KEY_FIELD_NUMBER: _ClassVar[int]
    TICKET_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    ticket: Ticket
    def __init__(self, key: _Optional[bytes] = ..., ticket: _Optional[_Union[Ticket, _Mapping]] = ...) -> None: ...

class Ticket(_message.Message):
    __slots__ = ("first_read_ts", "is_reserved")
    FIRST_READ_TS_FIELD_NUMBER: _ClassVar[int]
    IS_RESERVED_FIELD_NUMBER: _ClassVar[int]
    first_read_ts: int
    is_reserved: bool
    def __init__(self, first_read_ts: _Optional[int] = ..., is_reserved: _Optional[bool] = ...) -> None: ...

class WaitRequest(_message.Message):
    __slots__ = ("keyspace", "read_ts", "read_keys", "read_spans", "timeout_ms", "futile_runs")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    READ_TS_FIELD_NUMBER: _ClassVar[int]
    READ_KEYS_FIELD_NUMBER: _ClassVar[int]
    READ_SPANS_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    FUTILE_RUNS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    read_ts: int
    read_keys: _containers.RepeatedScalarFieldContainer[bytes]
    read_spans: _containers.RepeatedCompositeFieldContainer[Span]
    timeout_ms: int
    futile_runs: int
    def __init__(self, keyspace: _Optional[str] = ..., read_ts: _Optional[int] = ..., read_keys: _Optional[_Iterable[bytes]] = ..., read_spans: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., timeout_ms: _Optional[int] = ..., futile_runs: _Optional[int] = ...) -> None: ...

class WaitResponse(_message.Message):
    __slots__ = ("changed", "read_ts")
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    READ_TS_FIELD_NUMBER: _ClassVar[int]
    changed: bool
    read_ts: int
    def __init__(self, changed: _Optional[bool] = ..., read_ts: _Optional[int] = ...) -> None: ...

class ApplyRequest(_message.Message):
    __slots__ = ("conditions", "changes", "gets", "receipt", "keyspace", "receipt_ttl_ms")
    CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    GETS_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_TTL_MS_FIELD_NUMBER: _ClassVar[int]
    conditions: _containers.RepeatedCompositeFieldContainer[Condition]
    changes: _containers.RepeatedCompositeFieldContainer[Change]
    gets: _containers.RepeatedScalarFieldContainer[bytes]
    receipt: bytes
    keyspace: str
    receipt_ttl_ms: int
    def __init__(self, conditions: _Optional[_Iterable[_Union[Condition, _Mapping]]] = ..., changes: _Optional[_Iterable[_Union[Change, _Mapping]]] = ..., gets: _Optional[_Iterable[bytes]] = ..., receipt: _Optional[bytes] = ..., keyspace: _Optional[str] = ..., receipt_ttl_ms: _Optional[int] = ...) -> None: ...

class Condition(_message.Message):
    __slots__ = ("key", "equals", "absent", "version", "at_least", "at_most")
    KEY_FIELD_NUMBER: _ClassVar[int]
    EQUALS_FIELD_NUMBER: _ClassVar[int]
    ABSENT_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    AT_LEAST_FIELD_NUMBER: _ClassVar[int]
    AT_MOST_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    equals: bytes
    absent: bool
    version: int
    at_least: int
    at_most: int
    def __init__(self, key: _Optional[bytes] = ..., equals: _Optional[bytes] = ..., absent: _Optional[bool] = ..., version: _Optional[int] = ..., at_least: _Optional[int] = ..., at_most: _Optional[int] = ...) -> None: ...

class Change(_message.Message):
    __slots__ = ("key", "put", "delete", "add", "min", "max", "append", "expiring", "expect")
    KEY_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    ADD_FIELD_NUMBER: _ClassVar[int]
    MIN_FIELD_NUMBER: _ClassVar[int]
    MAX_FIELD_NUMBER: _ClassVar[int]
    APPEND_FIELD_NUMBER: _ClassVar[int]
    EXPIRING_FIELD_NUMBER: _ClassVar[int]
    EXPECT_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    put: bytes
    delete: bool
    add: int
    min: int
    max: int
    append: bytes
    expiring: Expiring
    expect: Condition
    def __init__(self, key: _Optional[bytes] = ..., put: _Optional[bytes] = ..., delete: _Optional[bool] = ..., add: _Optional[int] = ..., min: _Optional[int] = ..., max: _Optional[int] = ..., append: _Optional[bytes] = ..., expiring: _Optional[_Union[Expiring, _Mapping]] = ..., expect: _Optional[_Union[Condition, _Mapping]] = ...) -> None: ...

class Expiring(_message.Message):
    __slots__ = ("ttl_ms", "put", "add", "min", "max", "append")
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    ADD_FIELD_NUMBER: _ClassVar[int]
    MIN_FIELD_NUMBER: _ClassVar[int]
    MAX_FIELD_NUMBER: _ClassVar[int]
    APPEND_FIELD_NUMBER: _ClassVar[int]
    ttl_ms: int
    put: bytes
    add: int
    min: int
    max: int
    append: bytes
    def __init__(self, ttl_ms: _Optional[int] = ..., put: _Optional[bytes] = ..., add: _Optional[int] = ..., min: _Optional[int] = ..., max: _Optional[int] = ..., append: _Optional[bytes] = ...) -> None: ...

class ApplyResponse(_message.Message):
    __slots__ = ("applied", "unmet", "repeated")
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    UNMET_FIELD_NUMBER: _ClassVar[int]
    REPEATED_FIELD_NUMBER: _ClassVar[int]
    applied: Applied
    unmet: Unmet
    repeated: bool
    def __init__(self, applied: _Optional[_Union[Applied, _Mapping]] = ..., unmet: _Optional[_Union[Unmet, _Mapping]] = ..., repeated: _Optional[bool] = ...) -> None: ...

class Applied(_message.Message):
    __slots__ = ("commit_ts", "keys", "numbers")
    COMMIT_TS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    NUMBERS_FIELD_NUMBER: _ClassVar[int]
    commit_ts: int
    keys: _containers.RepeatedCompositeFieldContainer[KeyState]
    numbers: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, commit_ts: _Optional[int] = ..., keys: _Optional[_Iterable[_Union[KeyState, _Mapping]]] = ..., numbers: _Optional[_Iterable[int]] = ...) -> None: ...

class Unmet(_message.Message):
    __slots__ = ("condition", "found")
    CONDITION_FIELD_NUMBER: _ClassVar[int]
    FOUND_FIELD_NUMBER: _ClassVar[int]
    condition: int
    found: KeyState
    def __init__(self, condition: _Optional[int] = ..., found: _Optional[_Union[KeyState, _Mapping]] = ...) -> None: ...

class KeyState(_message.Message):
    __slots__ = ("key", "value", "version", "deadline_ms")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    value: bytes
    version: int
    deadline_ms: int
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., version: _Optional[int] = ..., deadline_ms: _Optional[int] = ...) -> None: ...
