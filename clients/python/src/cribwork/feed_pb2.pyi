from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Scope(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SCOPE_V1: _ClassVar[Scope]
    SCOPE_KEYSPACE: _ClassVar[Scope]
    SCOPE_ALL: _ClassVar[Scope]
SCOPE_V1: Scope
SCOPE_KEYSPACE: Scope
SCOPE_ALL: Scope

class Span(_message.Message):
    __slots__ = ("start", "end")
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    start: bytes
    end: bytes
    def __init__(self, start: _Optional[bytes] = ..., end: _Optional[bytes] = ...) -> None: ...

class Position(_message.Message):
    __slots__ = ("ts", "start_ts", "key")
    TS_FIELD_NUMBER: _ClassVar[int]
    START_TS_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    ts: int
    start_ts: int
    key: bytes
    def __init__(self, ts: _Optional[int] = ..., start_ts: _Optional[int] = ..., key: _Optional[bytes] = ...) -> None: ...

class Change(_message.Message):
    __slots__ = ("key", "value", "deleted", "start_ts", "commit_ts", "last", "deadline_ms")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    START_TS_FIELD_NUMBER: _ClassVar[int]
    COMMIT_TS_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    value: bytes
    deleted: bool
    start_ts: int
    commit_ts: int
    last: bool
    deadline_ms: int
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., deleted: _Optional[bool] = ..., start_ts: _Optional[int] = ..., commit_ts: _Optional[int] = ..., last: _Optional[bool] = ..., deadline_ms: _Optional[int] = ...) -> None: ...

class FollowRequest(_message.Message):
    __slots__ = ("spans", "after", "unordered", "cluster_id", "identified", "scope", "history_id", "backup")
    SPANS_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    UNORDERED_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    IDENTIFIED_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    HISTORY_ID_FIELD_NUMBER: _ClassVar[int]
    BACKUP_FIELD_NUMBER: _ClassVar[int]
    spans: _containers.RepeatedCompositeFieldContainer[Span]
    after: Position
    unordered: bool
    cluster_id: int
    identified: bool
    scope: Scope
    history_id: int
    backup: bool
    def __init__(self, spans: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., after: _Optional[_Union[Position, _Mapping]] = ..., unordered: _Optional[bool] = ..., cluster_id: _Optional[int] = ..., identified: _Optional[bool] = ..., scope: _Optional[_Union[Scope, str]] = ..., history_id: _Optional[int] = ..., backup: _Optional[bool] = ...) -> None: ...

class FollowResponse(_message.Message):
    __slots__ = ("changes", "checkpoint", "cluster_id", "history_id")
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    HISTORY_ID_FIELD_NUMBER: _ClassVar[int]
    changes: _containers.RepeatedCompositeFieldContainer[Change]
    checkpoint: int
    cluster_id: int
    history_id: int
    def __init__(self, changes: _Optional[_Iterable[_Union[Change, _Mapping]]] = ..., checkpoint: _Optional[int] = ..., cluster_id: _Optional[int] = ..., history_id: _Optional[int] = ...) -> None: ...

class StatusRequest(_message.Message):
    __slots__ = ("spans", "scope", "backup")
    SPANS_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    BACKUP_FIELD_NUMBER: _ClassVar[int]
    spans: _containers.RepeatedCompositeFieldContainer[Span]
    scope: Scope
    backup: bool
    def __init__(self, spans: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., scope: _Optional[_Union[Scope, str]] = ..., backup: _Optional[bool] = ...) -> None: ...

class StatusResponse(_message.Message):
    __slots__ = ("now", "resolved", "blocker", "unavailable_ranges", "unavailable", "destroyed_at")
    NOW_FIELD_NUMBER: _ClassVar[int]
    RESOLVED_FIELD_NUMBER: _ClassVar[int]
    BLOCKER_FIELD_NUMBER: _ClassVar[int]
    UNAVAILABLE_RANGES_FIELD_NUMBER: _ClassVar[int]
    UNAVAILABLE_FIELD_NUMBER: _ClassVar[int]
    DESTROYED_AT_FIELD_NUMBER: _ClassVar[int]
    now: int
    resolved: int
    blocker: Blocker
    unavailable_ranges: _containers.RepeatedScalarFieldContainer[int]
    unavailable: bool
    destroyed_at: int
    def __init__(self, now: _Optional[int] = ..., resolved: _Optional[int] = ..., blocker: _Optional[_Union[Blocker, _Mapping]] = ..., unavailable_ranges: _Optional[_Iterable[int]] = ..., unavailable: _Optional[bool] = ..., destroyed_at: _Optional[int] = ...) -> None: ...

class Blocker(_message.Message):
    __slots__ = ("range_id", "key", "start_ts", "primary", "ttl_ms", "pushable")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    START_TS_FIELD_NUMBER: _ClassVar[int]
    PRIMARY_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    PUSHABLE_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    key: bytes
    start_ts: int
    primary: bytes
    ttl_ms: int
    pushable: bool
    def __init__(self, range_id: _Optional[int] = ..., key: _Optional[bytes] = ..., start_ts: _Optional[int] = ..., primary: _Optional[bytes] = ..., ttl_ms: _Optional[int] = ..., pushable: _Optional[bool] = ...) -> None: ...

class Cursor(_message.Message):
    __slots__ = ("name", "spans", "position", "generation", "max_lag_ms", "lag_ms", "expired", "keyspace")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SPANS_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    MAX_LAG_MS_FIELD_NUMBER: _ClassVar[int]
    LAG_MS_FIELD_NUMBER: _ClassVar[int]
    EXPIRED_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    name: str
    spans: _containers.RepeatedCompositeFieldContainer[Span]
    position: Position
    generation: int
    max_lag_ms: int
    lag_ms: int
    expired: bool
    keyspace: str
    def __init__(self, name: _Optional[str] = ..., spans: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., position: _Optional[_Union[Position, _Mapping]] = ..., generation: _Optional[int] = ..., max_lag_ms: _Optional[int] = ..., lag_ms: _Optional[int] = ..., expired: _Optional[bool] = ..., keyspace: _Optional[str] = ...) -> None: ...

class OpenRequest(_message.Message):
    __slots__ = ("name", "spans", "after", "max_lag_ms", "reset")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SPANS_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    MAX_LAG_MS_FIELD_NUMBER: _ClassVar[int]
    RESET_FIELD_NUMBER: _ClassVar[int]
    name: str
    spans: _containers.RepeatedCompositeFieldContainer[Span]
    after: Position
    max_lag_ms: int
    reset: bool
    def __init__(self, name: _Optional[str] = ..., spans: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., after: _Optional[_Union[Position, _Mapping]] = ..., max_lag_ms: _Optional[int] = ..., reset: _Optional[bool] = ...) -> None: ...

class CommitRequest(_message.Message):
    __slots__ = ("name", "generation", "position")
    NAME_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    name: str
    generation: int
    position: Position
    def __init__(self, name: _Optional[str] = ..., generation: _Optional[int] = ..., position: _Optional[_Union[Position, _Mapping]] = ...) -> None: ...

class ListRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListResponse(_message.Message):
    __slots__ = ("cursors",)
    CURSORS_FIELD_NUMBER: _ClassVar[int]
    cursors: _containers.RepeatedCompositeFieldContainer[Cursor]
    def __init__(self, cursors: _Optional[_Iterable[_Union[Cursor, _Mapping]]] = ...) -> None: ...

class DeleteRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class DeleteResponse(_message.Message):
    __slots__ = ("existed",)
    EXISTED_FIELD_NUMBER: _ClassVar[int]
    existed: bool
    def __init__(self, existed: _Optional[bool] = ...) -> None: ...

class CheckRequest(_message.Message):
    __slots__ = ("after", "spans", "identified", "history_id")
    AFTER_FIELD_NUMBER: _ClassVar[int]
    SPANS_FIELD_NUMBER: _ClassVar[int]
    IDENTIFIED_FIELD_NUMBER: _ClassVar[int]
    HISTORY_ID_FIELD_NUMBER: _ClassVar[int]
    after: Position
    spans: _containers.RepeatedCompositeFieldContainer[Span]
    identified: bool
    history_id: int
    def __init__(self, after: _Optional[_Union[Position, _Mapping]] = ..., spans: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., identified: _Optional[bool] = ..., history_id: _Optional[int] = ...) -> None: ...

class CheckResponse(_message.Message):
    __slots__ = ("now", "history_id", "history_until")
    NOW_FIELD_NUMBER: _ClassVar[int]
    HISTORY_ID_FIELD_NUMBER: _ClassVar[int]
    HISTORY_UNTIL_FIELD_NUMBER: _ClassVar[int]
    now: int
    history_id: int
    history_until: int
    def __init__(self, now: _Optional[int] = ..., history_id: _Optional[int] = ..., history_until: _Optional[int] = ...) -> None: ...

class RecordRestoreRequest(_message.Message):
    __slots__ = ("spans",)
    SPANS_FIELD_NUMBER: _ClassVar[int]
    spans: _containers.RepeatedCompositeFieldContainer[Span]
    def __init__(self, spans: _Optional[_Iterable[_Union[Span, _Mapping]]] = ...) -> None: ...

class RecordRestoreResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ResolveRequest(_message.Message):
    __slots__ = ("cluster_id", "spans", "to", "confirm", "status_only")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    SPANS_FIELD_NUMBER: _ClassVar[int]
    FROM_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    CONFIRM_FIELD_NUMBER: _ClassVar[int]
    STATUS_ONLY_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    spans: _containers.RepeatedCompositeFieldContainer[Span]
    to: int
    confirm: bool
    status_only: bool
    def __init__(self, cluster_id: _Optional[int] = ..., spans: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., to: _Optional[int] = ..., confirm: _Optional[bool] = ..., status_only: _Optional[bool] = ..., **kwargs) -> None: ...

class ResolveResponse(_message.Message):
    __slots__ = ("covered", "resolved", "changes", "listed", "listed_to", "unlisted", "blocker", "destroyed_at", "ranges", "fences")
    COVERED_FIELD_NUMBER: _ClassVar[int]
    RESOLVED_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    LISTED_FIELD_NUMBER: _ClassVar[int]
    LISTED_TO_FIELD_NUMBER: _ClassVar[int]
    UNLISTED_FIELD_NUMBER: _ClassVar[int]
    BLOCKER_FIELD_NUMBER: _ClassVar[int]
    DESTROYED_AT_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    FENCES_FIELD_NUMBER: _ClassVar[int]
    covered: _containers.RepeatedCompositeFieldContainer[Span]
    resolved: int
    changes: _containers.RepeatedCompositeFieldContainer[Change]
    listed: _containers.RepeatedCompositeFieldContainer[Span]
    listed_to: int
    unlisted: _containers.RepeatedCompositeFieldContainer[Span]
    blocker: Blocker
    destroyed_at: int
    ranges: int
    fences: int
    def __init__(self, covered: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., resolved: _Optional[int] = ..., changes: _Optional[_Iterable[_Union[Change, _Mapping]]] = ..., listed: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., listed_to: _Optional[int] = ..., unlisted: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., blocker: _Optional[_Union[Blocker, _Mapping]] = ..., destroyed_at: _Optional[int] = ..., ranges: _Optional[int] = ..., fences: _Optional[int] = ...) -> None: ...

class ScanRequest(_message.Message):
    __slots__ = ("cluster_id", "span", "to")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    SPAN_FIELD_NUMBER: _ClassVar[int]
    FROM_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    span: Span
    to: int
    def __init__(self, cluster_id: _Optional[int] = ..., span: _Optional[_Union[Span, _Mapping]] = ..., to: _Optional[int] = ..., **kwargs) -> None: ...

class ScanResponse(_message.Message):
    __slots__ = ("changes", "next")
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    changes: _containers.RepeatedCompositeFieldContainer[Change]
    next: bytes
    def __init__(self, changes: _Optional[_Iterable[_Union[Change, _Mapping]]] = ..., next: _Optional[bytes] = ...) -> None: ...

class WaitRequest(_message.Message):
    __slots__ = ("spans", "after")
    SPANS_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    spans: _containers.RepeatedCompositeFieldContainer[Span]
    after: int
    def __init__(self, spans: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., after: _Optional[int] = ...) -> None: ...

class WaitResponse(_message.Message):
    __slots__ = ("changed",)
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    changed: bool
    def __init__(self, changed: _Optional[bool] = ...) -> None: ...
