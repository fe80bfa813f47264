from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class AttemptOutcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ATTEMPT_OUTCOME_UNSPECIFIED: _ClassVar[AttemptOutcome]
    ATTEMPT_OUTCOME_SUCCEEDED: _ClassVar[AttemptOutcome]
    ATTEMPT_OUTCOME_FAILED: _ClassVar[AttemptOutcome]
    ATTEMPT_OUTCOME_TIMED_OUT: _ClassVar[AttemptOutcome]
    ATTEMPT_OUTCOME_LOST: _ClassVar[AttemptOutcome]
    ATTEMPT_OUTCOME_CANCELLED: _ClassVar[AttemptOutcome]
    ATTEMPT_OUTCOME_INTERRUPTED: _ClassVar[AttemptOutcome]

class StopReason(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    STOP_REASON_UNSPECIFIED: _ClassVar[StopReason]
    STOP_REASON_CANCELLED: _ClassVar[StopReason]
    STOP_REASON_TIMED_OUT: _ClassVar[StopReason]
    STOP_REASON_TERMINATED: _ClassVar[StopReason]

class EntryKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ENTRY_KIND_UNSPECIFIED: _ClassVar[EntryKind]
    ENTRY_KIND_STEP: _ClassVar[EntryKind]
    ENTRY_KIND_TIMER: _ClassVar[EntryKind]
    ENTRY_KIND_EVENT: _ClassVar[EntryKind]
    ENTRY_KIND_LOOP: _ClassVar[EntryKind]
    ENTRY_KIND_CHANGE: _ClassVar[EntryKind]
    ENTRY_KIND_CHILD: _ClassVar[EntryKind]
    ENTRY_KIND_MAP: _ClassVar[EntryKind]
    ENTRY_KIND_FIRST: _ClassVar[EntryKind]
    ENTRY_KIND_UNDO: _ClassVar[EntryKind]

class EntryState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ENTRY_STATE_UNSPECIFIED: _ClassVar[EntryState]
    ENTRY_STATE_PENDING: _ClassVar[EntryState]
    ENTRY_STATE_SUCCEEDED: _ClassVar[EntryState]
    ENTRY_STATE_FAILED: _ClassVar[EntryState]
    ENTRY_STATE_TIMED_OUT: _ClassVar[EntryState]
    ENTRY_STATE_CANCELLED: _ClassVar[EntryState]
    ENTRY_STATE_OVERSIZED: _ClassVar[EntryState]
    ENTRY_STATE_RESET: _ClassVar[EntryState]
ATTEMPT_OUTCOME_UNSPECIFIED: AttemptOutcome
ATTEMPT_OUTCOME_SUCCEEDED: AttemptOutcome
ATTEMPT_OUTCOME_FAILED: AttemptOutcome
ATTEMPT_OUTCOME_TIMED_OUT: AttemptOutcome
ATTEMPT_OUTCOME_LOST: AttemptOutcome
ATTEMPT_OUTCOME_CANCELLED: AttemptOutcome
ATTEMPT_OUTCOME_INTERRUPTED: AttemptOutcome
STOP_REASON_UNSPECIFIED: StopReason
STOP_REASON_CANCELLED: StopReason
STOP_REASON_TIMED_OUT: StopReason
STOP_REASON_TERMINATED: StopReason
ENTRY_KIND_UNSPECIFIED: EntryKind
ENTRY_KIND_STEP: EntryKind
ENTRY_KIND_TIMER: EntryKind
ENTRY_KIND_EVENT: EntryKind
ENTRY_KIND_LOOP: EntryKind
ENTRY_KIND_CHANGE: EntryKind
ENTRY_KIND_CHILD: EntryKind
ENTRY_KIND_MAP: EntryKind
ENTRY_KIND_FIRST: EntryKind
ENTRY_KIND_UNDO: EntryKind
ENTRY_STATE_UNSPECIFIED: EntryState
ENTRY_STATE_PENDING: EntryState
ENTRY_STATE_SUCCEEDED: EntryState
ENTRY_STATE_FAILED: EntryState
ENTRY_STATE_TIMED_OUT: EntryState
ENTRY_STATE_CANCELLED: EntryState
ENTRY_STATE_OVERSIZED: EntryState
ENTRY_STATE_RESET: EntryState

class WorkerToLeader(_message.Message):
    __slots__ = ("session", "hello", "heartbeat", "started", "reports", "output", "draining", "save", "progress", "writes")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    HELLO_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    STARTED_FIELD_NUMBER: _ClassVar[int]
    REPORTS_FIELD_NUMBER: _ClassVar[int]
    OUTPUT_FIELD_NUMBER: _ClassVar[int]
    DRAINING_FIELD_NUMBER: _ClassVar[int]
    SAVE_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    session: int
    hello: WorkerHello
    heartbeat: WorkerHeartbeat
    started: WorkerStarted
    reports: WorkerReports
    output: WorkerOutput
    draining: WorkerDraining
    save: WorkerSave
    progress: WorkerProgress
    writes: WorkerWrites
    def __init__(self, session: _Optional[int] = ..., hello: _Optional[_Union[WorkerHello, _Mapping]] = ..., heartbeat: _Optional[_Union[WorkerHeartbeat, _Mapping]] = ..., started: _Optional[_Union[WorkerStarted, _Mapping]] = ..., reports: _Optional[_Union[WorkerReports, _Mapping]] = ..., output: _Optional[_Union[WorkerOutput, _Mapping]] = ..., draining: _Optional[_Union[WorkerDraining, _Mapping]] = ..., save: _Optional[_Union[WorkerSave, _Mapping]] = ..., progress: _Optional[_Union[WorkerProgress, _Mapping]] = ..., writes: _Optional[_Union[WorkerWrites, _Mapping]] = ...) -> None: ...

class WorkerHello(_message.Message):
    __slots__ = ("name", "instance", "slots", "kinds", "queues", "labels", "tokens", "draining", "lease_ms", "durable", "reads_key_run", "app", "allowed_urls", "excluded_urls")
    NAME_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    KINDS_FIELD_NUMBER: _ClassVar[int]
    QUEUES_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    TOKENS_FIELD_NUMBER: _ClassVar[int]
    DRAINING_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    DURABLE_FIELD_NUMBER: _ClassVar[int]
    READS_KEY_RUN_FIELD_NUMBER: _ClassVar[int]
    APP_FIELD_NUMBER: _ClassVar[int]
    ALLOWED_URLS_FIELD_NUMBER: _ClassVar[int]
    EXCLUDED_URLS_FIELD_NUMBER: _ClassVar[int]
    name: str
    instance: int
    slots: int
    kinds: _containers.RepeatedScalarFieldContainer[str]
    queues: _containers.RepeatedScalarFieldContainer[str]
    labels: _containers.RepeatedScalarFieldContainer[str]
    tokens: _containers.RepeatedScalarFieldContainer[int]
    draining: bool
    lease_ms: int
    durable: bool
    reads_key_run: bool
    app: str
    allowed_urls: _containers.RepeatedScalarFieldContainer[str]
    excluded_urls: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., instance: _Optional[int] = ..., slots: _Optional[int] = ..., kinds: _Optional[_Iterable[str]] = ..., queues: _Optional[_Iterable[str]] = ..., labels: _Optional[_Iterable[str]] = ..., tokens: _Optional[_Iterable[int]] = ..., draining: _Optional[bool] = ..., lease_ms: _Optional[int] = ..., durable: _Optional[bool] = ..., reads_key_run: _Optional[bool] = ..., app: _Optional[str] = ..., allowed_urls: _Optional[_Iterable[str]] = ..., excluded_urls: _Optional[_Iterable[str]] = ...) -> None: ...

class WorkerHeartbeat(_message.Message):
    __slots__ = ("seq", "tokens")
    SEQ_FIELD_NUMBER: _ClassVar[int]
    TOKENS_FIELD_NUMBER: _ClassVar[int]
    seq: int
    tokens: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, seq: _Optional[int] = ..., tokens: _Optional[_Iterable[int]] = ...) -> None: ...

class WorkerStarted(_message.Message):
    __slots__ = ("attempts",)
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    attempts: _containers.RepeatedCompositeFieldContainer[StartedAttempt]
    def __init__(self, attempts: _Optional[_Iterable[_Union[StartedAttempt, _Mapping]]] = ...) -> None: ...

class StartedAttempt(_message.Message):
    __slots__ = ("token", "started_at_us")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    STARTED_AT_US_FIELD_NUMBER: _ClassVar[int]
    token: int
    started_at_us: int
    def __init__(self, token: _Optional[int] = ..., started_at_us: _Optional[int] = ...) -> None: ...

class WorkerReports(_message.Message):
    __slots__ = ("reports",)
    REPORTS_FIELD_NUMBER: _ClassVar[int]
    reports: _containers.RepeatedCompositeFieldContainer[AttemptReport]
    def __init__(self, reports: _Optional[_Iterable[_Union[AttemptReport, _Mapping]]] = ...) -> None: ...

class AttemptReport(_message.Message):
    __slots__ = ("token", "outcome", "started_at_us", "finished_at_us", "exit_code", "not_retryable", "output", "error", "tail", "again_after_ms", "saved", "retry_after_ms", "not_started", "retry_exactly", "progress", "awaits", "diverged", "error_class")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    STARTED_AT_US_FIELD_NUMBER: _ClassVar[int]
    FINISHED_AT_US_FIELD_NUMBER: _ClassVar[int]
    EXIT_CODE_FIELD_NUMBER: _ClassVar[int]
    NOT_RETRYABLE_FIELD_NUMBER: _ClassVar[int]
    OUTPUT_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    TAIL_FIELD_NUMBER: _ClassVar[int]
    AGAIN_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    SAVED_FIELD_NUMBER: _ClassVar[int]
    RETRY_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    NOT_STARTED_FIELD_NUMBER: _ClassVar[int]
    RETRY_EXACTLY_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    AWAITS_FIELD_NUMBER: _ClassVar[int]
    DIVERGED_FIELD_NUMBER: _ClassVar[int]
    ERROR_CLASS_FIELD_NUMBER: _ClassVar[int]
    token: int
    outcome: AttemptOutcome
    started_at_us: int
    finished_at_us: int
    exit_code: int
    not_retryable: bool
    output: bytes
    error: str
    tail: bytes
    again_after_ms: int
    saved: bytes
    retry_after_ms: int
    not_started: bool
    retry_exactly: bool
    progress: AttemptProgress
    awaits: _containers.RepeatedScalarFieldContainer[str]
    diverged: bool
    error_class: str
    def __init__(self, token: _Optional[int] = ..., outcome: _Optional[_Union[AttemptOutcome, str]] = ..., started_at_us: _Optional[int] = ..., finished_at_us: _Optional[int] = ..., exit_code: _Optional[int] = ..., not_retryable: _Optional[bool] = ..., output: _Optional[bytes] = ..., error: _Optional[str] = ..., tail: _Optional[bytes] = ..., again_after_ms: _Optional[int] = ..., saved: _Optional[bytes] = ..., retry_after_ms: _Optional[int] = ..., not_started: _Optional[bool] = ..., retry_exactly: _Optional[bool] = ..., progress: _Optional[_Union[AttemptProgress, _Mapping]] = ..., awaits: _Optional[_Iterable[str]] = ..., diverged: _Optional[bool] = ..., error_class: _Optional[str] = ...) -> None: ...

class WorkerWrites(_message.Message):
    __slots__ = ("writes",)
    WRITES_FIELD_NUMBER: _ClassVar[int]
    writes: _containers.RepeatedCompositeFieldContainer[JournalWrite]
    def __init__(self, writes: _Optional[_Iterable[_Union[JournalWrite, _Mapping]]] = ...) -> None: ...

class JournalWrite(_message.Message):
    __slots__ = ("token", "sequence", "forget", "entries", "tasks")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    FORGET_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    TASKS_FIELD_NUMBER: _ClassVar[int]
    token: int
    sequence: int
    forget: str
    entries: _containers.RepeatedCompositeFieldContainer[JournalEntry]
    tasks: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, token: _Optional[int] = ..., sequence: _Optional[int] = ..., forget: _Optional[str] = ..., entries: _Optional[_Iterable[_Union[JournalEntry, _Mapping]]] = ..., tasks: _Optional[_Iterable[bytes]] = ...) -> None: ...

class JournalEntry(_message.Message):
    __slots__ = ("name", "kind", "state", "value", "after_ms", "task", "error_class", "fingerprint", "child_number")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    ERROR_CLASS_FIELD_NUMBER: _ClassVar[int]
    FINGERPRINT_FIELD_NUMBER: _ClassVar[int]
    CHILD_NUMBER_FIELD_NUMBER: _ClassVar[int]
    name: str
    kind: EntryKind
    state: EntryState
    value: bytes
    after_ms: int
    task: int
    error_class: str
    fingerprint: int
    child_number: int
    def __init__(self, name: _Optional[str] = ..., kind: _Optional[_Union[EntryKind, str]] = ..., state: _Optional[_Union[EntryState, str]] = ..., value: _Optional[bytes] = ..., after_ms: _Optional[int] = ..., task: _Optional[int] = ..., error_class: _Optional[str] = ..., fingerprint: _Optional[int] = ..., child_number: _Optional[int] = ...) -> None: ...

class WorkerSave(_message.Message):
    __slots__ = ("token", "data")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    token: int
    data: bytes
    def __init__(self, token: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class WorkerProgress(_message.Message):
    __slots__ = ("attempts",)
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    attempts: _containers.RepeatedCompositeFieldContainer[AttemptProgress]
    def __init__(self, attempts: _Optional[_Iterable[_Union[AttemptProgress, _Mapping]]] = ...) -> None: ...

class AttemptProgress(_message.Message):
    __slots__ = ("token", "percent", "note", "data")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    PERCENT_FIELD_NUMBER: _ClassVar[int]
    NOTE_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    token: int
    percent: int
    note: str
    data: bytes
    def __init__(self, token: _Optional[int] = ..., percent: _Optional[int] = ..., note: _Optional[str] = ..., data: _Optional[bytes] = ...) -> None: ...

class WorkerOutput(_message.Message):
    __slots__ = ("token", "offset", "data", "end", "attached", "stderr", "kept_from")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    ATTACHED_FIELD_NUMBER: _ClassVar[int]
    STDERR_FIELD_NUMBER: _ClassVar[int]
    KEPT_FROM_FIELD_NUMBER: _ClassVar[int]
    token: int
    offset: int
    data: bytes
    end: bool
    attached: bool
    stderr: bool
    kept_from: int
    def __init__(self, token: _Optional[int] = ..., offset: _Optional[int] = ..., data: _Optional[bytes] = ..., end: _Optional[bool] = ..., attached: _Optional[bool] = ..., stderr: _Optional[bool] = ..., kept_from: _Optional[int] = ...) -> None: ...

class WorkerDraining(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class LeaderToWorker(_message.Message):
    __slots__ = ("welcome", "not_leader", "refused", "open", "renewed", "stop", "acknowledged", "follow", "unfollow", "taken", "written")
    WELCOME_FIELD_NUMBER: _ClassVar[int]
    NOT_LEADER_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    OPEN_FIELD_NUMBER: _ClassVar[int]
    RENEWED_FIELD_NUMBER: _ClassVar[int]
    STOP_FIELD_NUMBER: _ClassVar[int]
    ACKNOWLEDGED_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_FIELD_NUMBER: _ClassVar[int]
    UNFOLLOW_FIELD_NUMBER: _ClassVar[int]
    TAKEN_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_FIELD_NUMBER: _ClassVar[int]
    welcome: SessionWelcome
    not_leader: SessionNotLeader
    refused: SessionRefused
    open: SessionOpen
    renewed: SessionRenewed
    stop: SessionStop
    acknowledged: SessionAcknowledged
    follow: SessionFollow
    unfollow: SessionUnfollow
    taken: SessionTaken
    written: SessionWritten
    def __init__(self, welcome: _Optional[_Union[SessionWelcome, _Mapping]] = ..., not_leader: _Optional[_Union[SessionNotLeader, _Mapping]] = ..., refused: _Optional[_Union[SessionRefused, _Mapping]] = ..., open: _Optional[_Union[SessionOpen, _Mapping]] = ..., renewed: _Optional[_Union[SessionRenewed, _Mapping]] = ..., stop: _Optional[_Union[SessionStop, _Mapping]] = ..., acknowledged: _Optional[_Union[SessionAcknowledged, _Mapping]] = ..., follow: _Optional[_Union[SessionFollow, _Mapping]] = ..., unfollow: _Optional[_Union[SessionUnfollow, _Mapping]] = ..., taken: _Optional[_Union[SessionTaken, _Mapping]] = ..., written: _Optional[_Union[SessionWritten, _Mapping]] = ...) -> None: ...

class SessionWelcome(_message.Message):
    __slots__ = ("session", "lease_ttl_ms", "heartbeat_ms", "extends")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    LEASE_TTL_MS_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_MS_FIELD_NUMBER: _ClassVar[int]
    EXTENDS_FIELD_NUMBER: _ClassVar[int]
    session: int
    lease_ttl_ms: int
    heartbeat_ms: int
    extends: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, session: _Optional[int] = ..., lease_ttl_ms: _Optional[int] = ..., heartbeat_ms: _Optional[int] = ..., extends: _Optional[_Iterable[int]] = ...) -> None: ...

class SessionNotLeader(_message.Message):
    __slots__ = ("leader_id", "leader")
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    leader_id: int
    leader: str
    def __init__(self, leader_id: _Optional[int] = ..., leader: _Optional[str] = ...) -> None: ...

class SessionRefused(_message.Message):
    __slots__ = ("reason",)
    REASON_FIELD_NUMBER: _ClassVar[int]
    reason: str
    def __init__(self, reason: _Optional[str] = ...) -> None: ...

class SessionOpen(_message.Message):
    __slots__ = ("assignments",)
    ASSIGNMENTS_FIELD_NUMBER: _ClassVar[int]
    assignments: _containers.RepeatedCompositeFieldContainer[AttemptAssignment]
    def __init__(self, assignments: _Optional[_Iterable[_Union[AttemptAssignment, _Mapping]]] = ...) -> None: ...

class AttemptAssignment(_message.Message):
    __slots__ = ("token", "task_id", "task_name", "run", "attempt", "kind", "payload", "scheduled_for_us", "run_timeout_ms", "step", "upstreams", "saved", "timezone", "tags", "traceparent", "tracestate", "queue", "journal", "stores_error_class", "moved_from_us", "follows_unknown_outcome", "at_most_once")
    class TagsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    TASK_NAME_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    SCHEDULED_FOR_US_FIELD_NUMBER: _ClassVar[int]
    RUN_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    UPSTREAMS_FIELD_NUMBER: _ClassVar[int]
    SAVED_FIELD_NUMBER: _ClassVar[int]
    TIMEZONE_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    TRACEPARENT_FIELD_NUMBER: _ClassVar[int]
    TRACESTATE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    JOURNAL_FIELD_NUMBER: _ClassVar[int]
    STORES_ERROR_CLASS_FIELD_NUMBER: _ClassVar[int]
    MOVED_FROM_US_FIELD_NUMBER: _ClassVar[int]
    FOLLOWS_UNKNOWN_OUTCOME_FIELD_NUMBER: _ClassVar[int]
    AT_MOST_ONCE_FIELD_NUMBER: _ClassVar[int]
    token: int
    task_id: str
    task_name: str
    run: int
    attempt: int
    kind: str
    payload: bytes
    scheduled_for_us: int
    run_timeout_ms: int
    step: str
    upstreams: bytes
    saved: bytes
    timezone: str
    tags: _containers.ScalarMap[str, str]
    traceparent: str
    tracestate: str
    queue: str
    journal: RunJournal
    stores_error_class: bool
    moved_from_us: int
    follows_unknown_outcome: bool
    at_most_once: bool
    def __init__(self, token: _Optional[int] = ..., task_id: _Optional[str] = ..., task_name: _Optional[str] = ..., run: _Optional[int] = ..., attempt: _Optional[int] = ..., kind: _Optional[str] = ..., payload: _Optional[bytes] = ..., scheduled_for_us: _Optional[int] = ..., run_timeout_ms: _Optional[int] = ..., step: _Optional[str] = ..., upstreams: _Optional[bytes] = ..., saved: _Optional[bytes] = ..., timezone: _Optional[str] = ..., tags: _Optional[_Mapping[str, str]] = ..., traceparent: _Optional[str] = ..., tracestate: _Optional[str] = ..., queue: _Optional[str] = ..., journal: _Optional[_Union[RunJournal, _Mapping]] = ..., stores_error_class: _Optional[bool] = ..., moved_from_us: _Optional[int] = ..., follows_unknown_outcome: _Optional[bool] = ..., at_most_once: _Optional[bool] = ...) -> None: ...

class RunJournal(_message.Message):
    __slots__ = ("entries", "key_run", "accepts_held_entries")
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    KEY_RUN_FIELD_NUMBER: _ClassVar[int]
    ACCEPTS_HELD_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedCompositeFieldContainer[JournalEntry]
    key_run: int
    accepts_held_entries: bool
    def __init__(self, entries: _Optional[_Iterable[_Union[JournalEntry, _Mapping]]] = ..., key_run: _Optional[int] = ..., accepts_held_entries: _Optional[bool] = ...) -> None: ...

class SessionWritten(_message.Message):
    __slots__ = ("writes",)
    WRITES_FIELD_NUMBER: _ClassVar[int]
    writes: _containers.RepeatedCompositeFieldContainer[JournalWritten]
    def __init__(self, writes: _Optional[_Iterable[_Union[JournalWritten, _Mapping]]] = ...) -> None: ...

class JournalWritten(_message.Message):
    __slots__ = ("token", "sequence", "waits", "error", "not_retryable", "should_yield", "child_number", "diverged")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    WAITS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    NOT_RETRYABLE_FIELD_NUMBER: _ClassVar[int]
    SHOULD_YIELD_FIELD_NUMBER: _ClassVar[int]
    CHILD_NUMBER_FIELD_NUMBER: _ClassVar[int]
    DIVERGED_FIELD_NUMBER: _ClassVar[int]
    token: int
    sequence: int
    waits: _containers.RepeatedCompositeFieldContainer[JournalEntry]
    error: str
    not_retryable: bool
    should_yield: bool
    child_number: int
    diverged: bool
    def __init__(self, token: _Optional[int] = ..., sequence: _Optional[int] = ..., waits: _Optional[_Iterable[_Union[JournalEntry, _Mapping]]] = ..., error: _Optional[str] = ..., not_retryable: _Optional[bool] = ..., should_yield: _Optional[bool] = ..., child_number: _Optional[int] = ..., diverged: _Optional[bool] = ...) -> None: ...

class SessionRenewed(_message.Message):
    __slots__ = ("seq", "extends", "dismissed")
    SEQ_FIELD_NUMBER: _ClassVar[int]
    EXTENDS_FIELD_NUMBER: _ClassVar[int]
    DISMISSED_FIELD_NUMBER: _ClassVar[int]
    seq: int
    extends: _containers.RepeatedScalarFieldContainer[int]
    dismissed: bool
    def __init__(self, seq: _Optional[int] = ..., extends: _Optional[_Iterable[int]] = ..., dismissed: _Optional[bool] = ...) -> None: ...

class SessionStop(_message.Message):
    __slots__ = ("token", "reason")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    token: int
    reason: StopReason
    def __init__(self, token: _Optional[int] = ..., reason: _Optional[_Union[StopReason, str]] = ...) -> None: ...

class SessionAcknowledged(_message.Message):
    __slots__ = ("ranges",)
    RANGES_FIELD_NUMBER: _ClassVar[int]
    ranges: _containers.RepeatedCompositeFieldContainer[TokenRange]
    def __init__(self, ranges: _Optional[_Iterable[_Union[TokenRange, _Mapping]]] = ...) -> None: ...

class TokenRange(_message.Message):
    __slots__ = ("first", "last")
    FIRST_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    first: int
    last: int
    def __init__(self, first: _Optional[int] = ..., last: _Optional[int] = ...) -> None: ...

class SessionFollow(_message.Message):
    __slots__ = ("token", "offset", "attached")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    ATTACHED_FIELD_NUMBER: _ClassVar[int]
    token: int
    offset: int
    attached: bool
    def __init__(self, token: _Optional[int] = ..., offset: _Optional[int] = ..., attached: _Optional[bool] = ...) -> None: ...

class SessionUnfollow(_message.Message):
    __slots__ = ("token", "attached")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    ATTACHED_FIELD_NUMBER: _ClassVar[int]
    token: int
    attached: bool
    def __init__(self, token: _Optional[int] = ..., attached: _Optional[bool] = ...) -> None: ...

class SessionTaken(_message.Message):
    __slots__ = ("token", "offset")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    token: int
    offset: int
    def __init__(self, token: _Optional[int] = ..., offset: _Optional[int] = ...) -> None: ...
