from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class View(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    VIEW_UNSPECIFIED: _ClassVar[View]
    VIEW_BRIEF: _ClassVar[View]
    VIEW_FULL: _ClassVar[View]

class TaskStatus(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    TASK_STATUS_UNSPECIFIED: _ClassVar[TaskStatus]
    TASK_STATUS_WAITING: _ClassVar[TaskStatus]
    TASK_STATUS_READY: _ClassVar[TaskStatus]
    TASK_STATUS_RUNNING: _ClassVar[TaskStatus]
    TASK_STATUS_SUCCEEDED: _ClassVar[TaskStatus]
    TASK_STATUS_FAILED: _ClassVar[TaskStatus]
    TASK_STATUS_CANCELLED: _ClassVar[TaskStatus]
    TASK_STATUS_SKIPPED: _ClassVar[TaskStatus]
    TASK_STATUS_PENDING: _ClassVar[TaskStatus]

class ExecutionStatus(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    EXECUTION_STATUS_UNSPECIFIED: _ClassVar[ExecutionStatus]
    EXECUTION_STATUS_RUNNING: _ClassVar[ExecutionStatus]
    EXECUTION_STATUS_SUCCEEDED: _ClassVar[ExecutionStatus]
    EXECUTION_STATUS_FAILED: _ClassVar[ExecutionStatus]
    EXECUTION_STATUS_TIMED_OUT: _ClassVar[ExecutionStatus]
    EXECUTION_STATUS_LOST: _ClassVar[ExecutionStatus]
    EXECUTION_STATUS_CANCELLED: _ClassVar[ExecutionStatus]
    EXECUTION_STATUS_INTERRUPTED: _ClassVar[ExecutionStatus]

class RunCause(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    RUN_CAUSE_UNSPECIFIED: _ClassVar[RunCause]
    RUN_CAUSE_SUBMIT: _ClassVar[RunCause]
    RUN_CAUSE_SCHEDULE: _ClassVar[RunCause]
    RUN_CAUSE_TRIGGER: _ClassVar[RunCause]
    RUN_CAUSE_RETRY: _ClassVar[RunCause]
    RUN_CAUSE_BACKFILL: _ClassVar[RunCause]

class WaitCode(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    WAIT_CODE_UNSPECIFIED: _ClassVar[WaitCode]
    WAIT_CODE_NOT_DUE: _ClassVar[WaitCode]
    WAIT_CODE_BACKOFF: _ClassVar[WaitCode]
    WAIT_CODE_NO_WORKER_FOR_TYPE: _ClassVar[WaitCode]
    WAIT_CODE_NO_FREE_SLOT: _ClassVar[WaitCode]
    WAIT_CODE_NO_LEADER: _ClassVar[WaitCode]
    WAIT_CODE_UNKNOWN_CALENDAR: _ClassVar[WaitCode]
    WAIT_CODE_PAUSED_TASK: _ClassVar[WaitCode]
    WAIT_CODE_PAUSED_QUEUE: _ClassVar[WaitCode]
    WAIT_CODE_PAUSED_CLUSTER: _ClassVar[WaitCode]
    WAIT_CODE_QUEUE_LIMIT: _ClassVar[WaitCode]
    WAIT_CODE_RATE_LIMIT: _ClassVar[WaitCode]
    WAIT_CODE_KEY_LIMIT: _ClassVar[WaitCode]
    WAIT_CODE_PREVIOUS_RUN: _ClassVar[WaitCode]
    WAIT_CODE_DEPENDENCY: _ClassVar[WaitCode]
    WAIT_CODE_NO_WORKER_FOR_LABELS: _ClassVar[WaitCode]
    WAIT_CODE_SLEEP: _ClassVar[WaitCode]
    WAIT_CODE_EVENT: _ClassVar[WaitCode]
    WAIT_CODE_DIVERGED: _ClassVar[WaitCode]
    WAIT_CODE_CHILDREN: _ClassVar[WaitCode]
    WAIT_CODE_COMPENSATING: _ClassVar[WaitCode]

class Backoff(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    BACKOFF_UNSPECIFIED: _ClassVar[Backoff]
    BACKOFF_FIXED: _ClassVar[Backoff]
    BACKOFF_EXPONENTIAL: _ClassVar[Backoff]

class Misfire(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    MISFIRE_UNSPECIFIED: _ClassVar[Misfire]
    MISFIRE_SKIP: _ClassVar[Misfire]
    MISFIRE_FIRE_ONCE: _ClassVar[Misfire]
    MISFIRE_FIRE_ALL: _ClassVar[Misfire]

class EveryFrom(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    EVERY_FROM_UNSPECIFIED: _ClassVar[EveryFrom]
    EVERY_FROM_START: _ClassVar[EveryFrom]
    EVERY_FROM_FINISH: _ClassVar[EveryFrom]

class Overlap(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    OVERLAP_UNSPECIFIED: _ClassVar[Overlap]
    OVERLAP_ALLOW: _ClassVar[Overlap]
    OVERLAP_SKIP: _ClassVar[Overlap]
    OVERLAP_BUFFER_ONE: _ClassVar[Overlap]
    OVERLAP_BUFFER_LATEST: _ClassVar[Overlap]
    OVERLAP_BUFFER_ALL: _ClassVar[Overlap]
    OVERLAP_CANCEL_RUNNING: _ClassVar[Overlap]
    OVERLAP_TERMINATE_RUNNING: _ClassVar[Overlap]

class DstGap(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DST_GAP_UNSPECIFIED: _ClassVar[DstGap]
    DST_GAP_AUTO: _ClassVar[DstGap]
    DST_GAP_SKIP: _ClassVar[DstGap]
    DST_GAP_NEXT: _ClassVar[DstGap]

class DstFold(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DST_FOLD_UNSPECIFIED: _ClassVar[DstFold]
    DST_FOLD_AUTO: _ClassVar[DstFold]
    DST_FOLD_FIRST: _ClassVar[DstFold]
    DST_FOLD_SECOND: _ClassVar[DstFold]
    DST_FOLD_BOTH: _ClassVar[DstFold]

class OnClosed(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ON_CLOSED_UNSPECIFIED: _ClassVar[OnClosed]
    ON_CLOSED_SKIP: _ClassVar[OnClosed]
    ON_CLOSED_NEXT: _ClassVar[OnClosed]
    ON_CLOSED_PREVIOUS: _ClassVar[OnClosed]

class Delivery(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DELIVERY_UNSPECIFIED: _ClassVar[Delivery]
    DELIVERY_AT_LEAST_ONCE: _ClassVar[Delivery]
    DELIVERY_AT_MOST_ONCE: _ClassVar[Delivery]

class OnUpstreamFailure(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ON_UPSTREAM_FAILURE_UNSPECIFIED: _ClassVar[OnUpstreamFailure]
    ON_UPSTREAM_FAILURE_SKIP: _ClassVar[OnUpstreamFailure]
    ON_UPSTREAM_FAILURE_RUN: _ClassVar[OnUpstreamFailure]
    ON_UPSTREAM_FAILURE_FAIL: _ClassVar[OnUpstreamFailure]
    ON_UPSTREAM_FAILURE_ONLY: _ClassVar[OnUpstreamFailure]

class Missed(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    MISSED_UNSPECIFIED: _ClassVar[Missed]
    MISSED_SKIP: _ClassVar[Missed]
    MISSED_RUN: _ClassVar[Missed]
VIEW_UNSPECIFIED: View
VIEW_BRIEF: View
VIEW_FULL: View
TASK_STATUS_UNSPECIFIED: TaskStatus
TASK_STATUS_WAITING: TaskStatus
TASK_STATUS_READY: TaskStatus
TASK_STATUS_RUNNING: TaskStatus
TASK_STATUS_SUCCEEDED: TaskStatus
TASK_STATUS_FAILED: TaskStatus
TASK_STATUS_CANCELLED: TaskStatus
TASK_STATUS_SKIPPED: TaskStatus
TASK_STATUS_PENDING: TaskStatus
EXECUTION_STATUS_UNSPECIFIED: ExecutionStatus
EXECUTION_STATUS_RUNNING: ExecutionStatus
EXECUTION_STATUS_SUCCEEDED: ExecutionStatus
EXECUTION_STATUS_FAILED: ExecutionStatus
EXECUTION_STATUS_TIMED_OUT: ExecutionStatus
EXECUTION_STATUS_LOST: ExecutionStatus
EXECUTION_STATUS_CANCELLED: ExecutionStatus
EXECUTION_STATUS_INTERRUPTED: ExecutionStatus
RUN_CAUSE_UNSPECIFIED: RunCause
RUN_CAUSE_SUBMIT: RunCause
RUN_CAUSE_SCHEDULE: RunCause
RUN_CAUSE_TRIGGER: RunCause
RUN_CAUSE_RETRY: RunCause
RUN_CAUSE_BACKFILL: RunCause
WAIT_CODE_UNSPECIFIED: WaitCode
WAIT_CODE_NOT_DUE: WaitCode
WAIT_CODE_BACKOFF: WaitCode
WAIT_CODE_NO_WORKER_FOR_TYPE: WaitCode
WAIT_CODE_NO_FREE_SLOT: WaitCode
WAIT_CODE_NO_LEADER: WaitCode
WAIT_CODE_UNKNOWN_CALENDAR: WaitCode
WAIT_CODE_PAUSED_TASK: WaitCode
WAIT_CODE_PAUSED_QUEUE: WaitCode
WAIT_CODE_PAUSED_CLUSTER: WaitCode
WAIT_CODE_QUEUE_LIMIT: WaitCode
WAIT_CODE_RATE_LIMIT: WaitCode
WAIT_CODE_KEY_LIMIT: WaitCode
WAIT_CODE_PREVIOUS_RUN: WaitCode
WAIT_CODE_DEPENDENCY: WaitCode
WAIT_CODE_NO_WORKER_FOR_LABELS: WaitCode
WAIT_CODE_SLEEP: WaitCode
WAIT_CODE_EVENT: WaitCode
WAIT_CODE_DIVERGED: WaitCode
WAIT_CODE_CHILDREN: WaitCode
WAIT_CODE_COMPENSATING: WaitCode
BACKOFF_UNSPECIFIED: Backoff
BACKOFF_FIXED: Backoff
BACKOFF_EXPONENTIAL: Backoff
MISFIRE_UNSPECIFIED: Misfire
MISFIRE_SKIP: Misfire
MISFIRE_FIRE_ONCE: Misfire
MISFIRE_FIRE_ALL: Misfire
EVERY_FROM_UNSPECIFIED: EveryFrom
EVERY_FROM_START: EveryFrom
EVERY_FROM_FINISH: EveryFrom
OVERLAP_UNSPECIFIED: Overlap
OVERLAP_ALLOW: Overlap
OVERLAP_SKIP: Overlap
OVERLAP_BUFFER_ONE: Overlap
OVERLAP_BUFFER_LATEST: Overlap
OVERLAP_BUFFER_ALL: Overlap
OVERLAP_CANCEL_RUNNING: Overlap
OVERLAP_TERMINATE_RUNNING: Overlap
DST_GAP_UNSPECIFIED: DstGap
DST_GAP_AUTO: DstGap
DST_GAP_SKIP: DstGap
DST_GAP_NEXT: DstGap
DST_FOLD_UNSPECIFIED: DstFold
DST_FOLD_AUTO: DstFold
DST_FOLD_FIRST: DstFold
DST_FOLD_SECOND: DstFold
DST_FOLD_BOTH: DstFold
ON_CLOSED_UNSPECIFIED: OnClosed
ON_CLOSED_SKIP: OnClosed
ON_CLOSED_NEXT: OnClosed
ON_CLOSED_PREVIOUS: OnClosed
DELIVERY_UNSPECIFIED: Delivery
DELIVERY_AT_LEAST_ONCE: Delivery
DELIVERY_AT_MOST_ONCE: Delivery
ON_UPSTREAM_FAILURE_UNSPECIFIED: OnUpstreamFailure
ON_UPSTREAM_FAILURE_SKIP: OnUpstreamFailure
ON_UPSTREAM_FAILURE_RUN: OnUpstreamFailure
ON_UPSTREAM_FAILURE_FAIL: OnUpstreamFailure
ON_UPSTREAM_FAILURE_ONLY: OnUpstreamFailure
MISSED_UNSPECIFIED: Missed
MISSED_SKIP: Missed
MISSED_RUN: Missed

class TaskSpec(_message.Message):
    __slots__ = ("id", "name", "type", "payload", "queue", "priority", "at", "every", "starts_at", "cron_expr", "timezone", "dst_gap", "dst_fold", "misfire", "catch_up", "overlap", "max_retries", "backoff", "backoff_base", "backoff_max", "no_retry_exit", "timeout", "owner", "tags", "ends_at", "calendars", "on_closed", "business_day", "max_runs", "pause_after_failures", "jitter", "every_from", "key", "postpone_max", "queue_timeout", "deadline", "delivery", "require", "prefer", "slots", "broadcast", "after_task", "on_upstream_failure", "notify", "late_after", "retain", "steps", "traceparent", "tracestate", "id_generated", "unique", "unique_for", "on_finish", "on_failure", "hook_queue", "hook_retries", "lost_retries", "durable")
    class TagsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class RequireEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class PreferEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class NotifyEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    AT_FIELD_NUMBER: _ClassVar[int]
    EVERY_FIELD_NUMBER: _ClassVar[int]
    STARTS_AT_FIELD_NUMBER: _ClassVar[int]
    CRON_EXPR_FIELD_NUMBER: _ClassVar[int]
    TIMEZONE_FIELD_NUMBER: _ClassVar[int]
    DST_GAP_FIELD_NUMBER: _ClassVar[int]
    DST_FOLD_FIELD_NUMBER: _ClassVar[int]
    MISFIRE_FIELD_NUMBER: _ClassVar[int]
    CATCH_UP_FIELD_NUMBER: _ClassVar[int]
    OVERLAP_FIELD_NUMBER: _ClassVar[int]
    MAX_RETRIES_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_BASE_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_MAX_FIELD_NUMBER: _ClassVar[int]
    NO_RETRY_EXIT_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    ENDS_AT_FIELD_NUMBER: _ClassVar[int]
    EXCEPT_FIELD_NUMBER: _ClassVar[int]
    CALENDARS_FIELD_NUMBER: _ClassVar[int]
    ON_CLOSED_FIELD_NUMBER: _ClassVar[int]
    BUSINESS_DAY_FIELD_NUMBER: _ClassVar[int]
    MAX_RUNS_FIELD_NUMBER: _ClassVar[int]
    PAUSE_AFTER_FAILURES_FIELD_NUMBER: _ClassVar[int]
    JITTER_FIELD_NUMBER: _ClassVar[int]
    EVERY_FROM_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    POSTPONE_MAX_FIELD_NUMBER: _ClassVar[int]
    QUEUE_TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_FIELD_NUMBER: _ClassVar[int]
    DELIVERY_FIELD_NUMBER: _ClassVar[int]
    REQUIRE_FIELD_NUMBER: _ClassVar[int]
    PREFER_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    BROADCAST_FIELD_NUMBER: _ClassVar[int]
    AFTER_TASK_FIELD_NUMBER: _ClassVar[int]
    ON_UPSTREAM_FAILURE_FIELD_NUMBER: _ClassVar[int]
    NOTIFY_FIELD_NUMBER: _ClassVar[int]
    LATE_AFTER_FIELD_NUMBER: _ClassVar[int]
    RETAIN_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    TRACEPARENT_FIELD_NUMBER: _ClassVar[int]
    TRACESTATE_FIELD_NUMBER: _ClassVar[int]
    ID_GENERATED_FIELD_NUMBER: _ClassVar[int]
    UNIQUE_FIELD_NUMBER: _ClassVar[int]
    UNIQUE_FOR_FIELD_NUMBER: _ClassVar[int]
    ON_FINISH_FIELD_NUMBER: _ClassVar[int]
    ON_FAILURE_FIELD_NUMBER: _ClassVar[int]
    HOOK_QUEUE_FIELD_NUMBER: _ClassVar[int]
    HOOK_RETRIES_FIELD_NUMBER: _ClassVar[int]
    LOST_RETRIES_FIELD_NUMBER: _ClassVar[int]
    DURABLE_FIELD_NUMBER: _ClassVar[int]
    id: str
    name: str
    type: str
    payload: bytes
    queue: str
    priority: int
    at: int
    every: int
    starts_at: int
    cron_expr: str
    timezone: str
    dst_gap: DstGap
    dst_fold: DstFold
    misfire: Misfire
    catch_up: int
    overlap: Overlap
    max_retries: int
    backoff: Backoff
    backoff_base: int
    backoff_max: int
    no_retry_exit: _containers.RepeatedScalarFieldContainer[int]
    timeout: int
    owner: str
    tags: _containers.ScalarMap[str, str]
    ends_at: int
    calendars: _containers.RepeatedScalarFieldContainer[str]
    on_closed: OnClosed
    business_day: int
    max_runs: int
    pause_after_failures: int
    jitter: int
    every_from: EveryFrom
    key: str
    postpone_max: int
    queue_timeout: int
    deadline: int
    delivery: Delivery
    require: _containers.ScalarMap[str, str]
    prefer: _containers.ScalarMap[str, str]
    slots: int
    broadcast: bool
    after_task: _containers.RepeatedScalarFieldContainer[str]
    on_upstream_failure: OnUpstreamFailure
    notify: _containers.ScalarMap[str, str]
    late_after: int
    retain: int
    steps: _containers.RepeatedCompositeFieldContainer[Step]
    traceparent: str
    tracestate: str
    id_generated: bool
    unique: str
    unique_for: int
    on_finish: str
    on_failure: str
    hook_queue: str
    hook_retries: int
    lost_retries: int
    durable: bool
    def __init__(self, id: _Optional[str] = ..., name: _Optional[str] = ..., type: _Optional[str] = ..., payload: _Optional[bytes] = ..., queue: _Optional[str] = ..., priority: _Optional[int] = ..., at: _Optional[int] = ..., every: _Optional[int] = ..., starts_at: _Optional[int] = ..., cron_expr: _Optional[str] = ..., timezone: _Optional[str] = ..., dst_gap: _Optional[_Union[DstGap, str]] = ..., dst_fold: _Optional[_Union[DstFold, str]] = ..., misfire: _Optional[_Union[Misfire, str]] = ..., catch_up: _Optional[int] = ..., overlap: _Optional[_Union[Overlap, str]] = ..., max_retries: _Optional[int] = ..., backoff: _Optional[_Union[Backoff, str]] = ..., backoff_base: _Optional[int] = ..., backoff_max: _Optional[int] = ..., no_retry_exit: _Optional[_Iterable[int]] = ..., timeout: _Optional[int] = ..., owner: _Optional[str] = ..., tags: _Optional[_Mapping[str, str]] = ..., ends_at: _Optional[int] = ..., calendars: _Optional[_Iterable[str]] = ..., on_closed: _Optional[_Union[OnClosed, str]] = ..., business_day: _Optional[int] = ..., max_runs: _Optional[int] = ..., pause_after_failures: _Optional[int] = ..., jitter: _Optional[int] = ..., every_from: _Optional[_Union[EveryFrom, str]] = ..., key: _Optional[str] = ..., postpone_max: _Optional[int] = ..., queue_timeout: _Optional[int] = ..., deadline: _Optional[int] = ..., delivery: _Optional[_Union[Delivery, str]] = ..., require: _Optional[_Mapping[str, str]] = ..., prefer: _Optional[_Mapping[str, str]] = ..., slots: _Optional[int] = ..., broadcast: _Optional[bool] = ..., after_task: _Optional[_Iterable[str]] = ..., on_upstream_failure: _Optional[_Union[OnUpstreamFailure, str]] = ..., notify: _Optional[_Mapping[str, str]] = ..., late_after: _Optional[int] = ..., retain: _Optional[int] = ..., steps: _Optional[_Iterable[_Union[Step, _Mapping]]] = ..., traceparent: _Optional[str] = ..., tracestate: _Optional[str] = ..., id_generated: _Optional[bool] = ..., unique: _Optional[str] = ..., unique_for: _Optional[int] = ..., on_finish: _Optional[str] = ..., on_failure: _Optional[str] = ..., hook_queue: _Optional[str] = ..., hook_retries: _Optional[int] = ..., lost_retries: _Optional[int] = ..., durable: _Optional[bool] = ..., **kwargs) -> None: ...

class Step(_message.Message):
    __slots__ = ("name", "type", "payload", "after", "on_upstream_failure", "queue", "priority", "key", "require", "prefer", "slots", "max_retries", "backoff", "backoff_base", "backoff_max", "no_retry_exit", "timeout", "queue_timeout", "delivery", "lost_retries")
    class RequireEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class PreferEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    ON_UPSTREAM_FAILURE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REQUIRE_FIELD_NUMBER: _ClassVar[int]
    PREFER_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    MAX_RETRIES_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_BASE_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_MAX_FIELD_NUMBER: _ClassVar[int]
    NO_RETRY_EXIT_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    QUEUE_TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    DELIVERY_FIELD_NUMBER: _ClassVar[int]
    LOST_RETRIES_FIELD_NUMBER: _ClassVar[int]
    name: str
    type: str
    payload: bytes
    after: _containers.RepeatedScalarFieldContainer[str]
    on_upstream_failure: OnUpstreamFailure
    queue: str
    priority: int
    key: str
    require: _containers.ScalarMap[str, str]
    prefer: _containers.ScalarMap[str, str]
    slots: int
    max_retries: int
    backoff: Backoff
    backoff_base: int
    backoff_max: int
    no_retry_exit: _containers.RepeatedScalarFieldContainer[int]
    timeout: int
    queue_timeout: int
    delivery: Delivery
    lost_retries: int
    def __init__(self, name: _Optional[str] = ..., type: _Optional[str] = ..., payload: _Optional[bytes] = ..., after: _Optional[_Iterable[str]] = ..., on_upstream_failure: _Optional[_Union[OnUpstreamFailure, str]] = ..., queue: _Optional[str] = ..., priority: _Optional[int] = ..., key: _Optional[str] = ..., require: _Optional[_Mapping[str, str]] = ..., prefer: _Optional[_Mapping[str, str]] = ..., slots: _Optional[int] = ..., max_retries: _Optional[int] = ..., backoff: _Optional[_Union[Backoff, str]] = ..., backoff_base: _Optional[int] = ..., backoff_max: _Optional[int] = ..., no_retry_exit: _Optional[_Iterable[int]] = ..., timeout: _Optional[int] = ..., queue_timeout: _Optional[int] = ..., delivery: _Optional[_Union[Delivery, str]] = ..., lost_retries: _Optional[int] = ...) -> None: ...

class Graph(_message.Message):
    __slots__ = ("task_id", "run", "steps")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    run: int
    steps: _containers.RepeatedCompositeFieldContainer[StepState]
    def __init__(self, task_id: _Optional[str] = ..., run: _Optional[int] = ..., steps: _Optional[_Iterable[_Union[StepState, _Mapping]]] = ...) -> None: ...

class StepState(_message.Message):
    __slots__ = ("name", "after", "status", "task_id", "execution_id", "reason")
    NAME_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    EXECUTION_ID_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    name: str
    after: _containers.RepeatedScalarFieldContainer[str]
    status: TaskStatus
    task_id: str
    execution_id: int
    reason: str
    def __init__(self, name: _Optional[str] = ..., after: _Optional[_Iterable[str]] = ..., status: _Optional[_Union[TaskStatus, str]] = ..., task_id: _Optional[str] = ..., execution_id: _Optional[int] = ..., reason: _Optional[str] = ...) -> None: ...

class Task(_message.Message):
    __slots__ = ("id", "name", "type", "status", "cron_expr", "every", "at", "timezone", "payload", "queue", "priority", "max_retries", "backoff", "backoff_base", "backoff_max", "no_retry_exit", "timeout", "misfire", "catch_up", "overlap", "dst_gap", "dst_fold", "paused", "wait", "last_run", "last_success_at", "last_failure_at", "consecutive_failures", "runs_count", "revision", "incarnation", "created_at", "updated_at", "next_run_at", "finished_at", "starts_at", "owner", "tags", "ends_at", "calendars", "on_closed", "business_day", "next_open_at", "calendar_position", "max_runs", "pause_after_failures", "jitter", "every_from", "backfill", "key", "postpone_max", "queue_timeout", "deadline", "delivery", "require", "prefer", "slots", "broadcast", "after_task", "on_upstream_failure", "notify", "late_after", "retain", "steps", "traceparent", "tracestate", "failing_since", "spec_changed_at", "unique", "unique_for", "on_finish", "on_failure", "hook_queue", "hook_retries", "lost_retries", "durable")
    class TagsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class RequireEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class PreferEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class NotifyEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    CRON_EXPR_FIELD_NUMBER: _ClassVar[int]
    EVERY_FIELD_NUMBER: _ClassVar[int]
    AT_FIELD_NUMBER: _ClassVar[int]
    TIMEZONE_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    MAX_RETRIES_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_BASE_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_MAX_FIELD_NUMBER: _ClassVar[int]
    NO_RETRY_EXIT_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    MISFIRE_FIELD_NUMBER: _ClassVar[int]
    CATCH_UP_FIELD_NUMBER: _ClassVar[int]
    OVERLAP_FIELD_NUMBER: _ClassVar[int]
    DST_GAP_FIELD_NUMBER: _ClassVar[int]
    DST_FOLD_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    LAST_RUN_FIELD_NUMBER: _ClassVar[int]
    LAST_SUCCESS_AT_FIELD_NUMBER: _ClassVar[int]
    LAST_FAILURE_AT_FIELD_NUMBER: _ClassVar[int]
    CONSECUTIVE_FAILURES_FIELD_NUMBER: _ClassVar[int]
    RUNS_COUNT_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_FIELD_NUMBER: _ClassVar[int]
    UPDATED_AT_FIELD_NUMBER: _ClassVar[int]
    NEXT_RUN_AT_FIELD_NUMBER: _ClassVar[int]
    FINISHED_AT_FIELD_NUMBER: _ClassVar[int]
    STARTS_AT_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    ENDS_AT_FIELD_NUMBER: _ClassVar[int]
    EXCEPT_FIELD_NUMBER: _ClassVar[int]
    CALENDARS_FIELD_NUMBER: _ClassVar[int]
    ON_CLOSED_FIELD_NUMBER: _ClassVar[int]
    BUSINESS_DAY_FIELD_NUMBER: _ClassVar[int]
    NEXT_OPEN_AT_FIELD_NUMBER: _ClassVar[int]
    CALENDAR_POSITION_FIELD_NUMBER: _ClassVar[int]
    MAX_RUNS_FIELD_NUMBER: _ClassVar[int]
    PAUSE_AFTER_FAILURES_FIELD_NUMBER: _ClassVar[int]
    JITTER_FIELD_NUMBER: _ClassVar[int]
    EVERY_FROM_FIELD_NUMBER: _ClassVar[int]
    BACKFILL_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    POSTPONE_MAX_FIELD_NUMBER: _ClassVar[int]
    QUEUE_TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_FIELD_NUMBER: _ClassVar[int]
    DELIVERY_FIELD_NUMBER: _ClassVar[int]
    REQUIRE_FIELD_NUMBER: _ClassVar[int]
    PREFER_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    BROADCAST_FIELD_NUMBER: _ClassVar[int]
    AFTER_TASK_FIELD_NUMBER: _ClassVar[int]
    ON_UPSTREAM_FAILURE_FIELD_NUMBER: _ClassVar[int]
    NOTIFY_FIELD_NUMBER: _ClassVar[int]
    LATE_AFTER_FIELD_NUMBER: _ClassVar[int]
    RETAIN_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    TRACEPARENT_FIELD_NUMBER: _ClassVar[int]
    TRACESTATE_FIELD_NUMBER: _ClassVar[int]
    FAILING_SINCE_FIELD_NUMBER: _ClassVar[int]
    SPEC_CHANGED_AT_FIELD_NUMBER: _ClassVar[int]
    UNIQUE_FIELD_NUMBER: _ClassVar[int]
    UNIQUE_FOR_FIELD_NUMBER: _ClassVar[int]
    ON_FINISH_FIELD_NUMBER: _ClassVar[int]
    ON_FAILURE_FIELD_NUMBER: _ClassVar[int]
    HOOK_QUEUE_FIELD_NUMBER: _ClassVar[int]
    HOOK_RETRIES_FIELD_NUMBER: _ClassVar[int]
    LOST_RETRIES_FIELD_NUMBER: _ClassVar[int]
    DURABLE_FIELD_NUMBER: _ClassVar[int]
    id: str
    name: str
    type: str
    status: TaskStatus
    cron_expr: str
    every: int
    at: int
    timezone: str
    payload: bytes
    queue: str
    priority: int
    max_retries: int
    backoff: Backoff
    backoff_base: int
    backoff_max: int
    no_retry_exit: _containers.RepeatedScalarFieldContainer[int]
    timeout: int
    misfire: Misfire
    catch_up: int
    overlap: Overlap
    dst_gap: DstGap
    dst_fold: DstFold
    paused: Pause
    wait: Wait
    last_run: Run
    last_success_at: int
    last_failure_at: int
    consecutive_failures: int
    runs_count: int
    revision: int
    incarnation: int
    created_at: int
    updated_at: int
    next_run_at: int
    finished_at: int
    starts_at: int
    owner: str
    tags: _containers.ScalarMap[str, str]
    ends_at: int
    calendars: _containers.RepeatedScalarFieldContainer[str]
    on_closed: OnClosed
    business_day: int
    next_open_at: int
    calendar_position: str
    max_runs: int
    pause_after_failures: int
    jitter: int
    every_from: EveryFrom
    backfill: Backfill
    key: str
    postpone_max: int
    queue_timeout: int
    deadline: int
    delivery: Delivery
    require: _containers.ScalarMap[str, str]
    prefer: _containers.ScalarMap[str, str]
    slots: int
    broadcast: bool
    after_task: _containers.RepeatedScalarFieldContainer[str]
    on_upstream_failure: OnUpstreamFailure
    notify: _containers.ScalarMap[str, str]
    late_after: int
    retain: int
    steps: _containers.RepeatedCompositeFieldContainer[Step]
    traceparent: str
    tracestate: str
    failing_since: int
    spec_changed_at: int
    unique: str
    unique_for: int
    on_finish: str
    on_failure: str
    hook_queue: str
    hook_retries: int
    lost_retries: int
    durable: bool
    def __init__(self, id: _Optional[str] = ..., name: _Optional[str] = ..., type: _Optional[str] = ..., status: _Optional[_Union[TaskStatus, str]] = ..., cron_expr: _Optional[str] = ..., every: _Optional[int] = ..., at: _Optional[int] = ..., timezone: _Optional[str] = ..., payload: _Optional[bytes] = ..., queue: _Optional[str] = ..., priority: _Optional[int] = ..., max_retries: _Optional[int] = ..., backoff: _Optional[_Union[Backoff, str]] = ..., backoff_base: _Optional[int] = ..., backoff_max: _Optional[int] = ..., no_retry_exit: _Optional[_Iterable[int]] = ..., timeout: _Optional[int] = ..., misfire: _Optional[_Union[Misfire, str]] = ..., catch_up: _Optional[int] = ..., overlap: _Optional[_Union[Overlap, str]] = ..., dst_gap: _Optional[_Union[DstGap, str]] = ..., dst_fold: _Optional[_Union[DstFold, str]] = ..., paused: _Optional[_Union[Pause, _Mapping]] = ..., wait: _Optional[_Union[Wait, _Mapping]] = ..., last_run: _Optional[_Union[Run, _Mapping]] = ..., last_success_at: _Optional[int] = ..., last_failure_at: _Optional[int] = ..., consecutive_failures: _Optional[int] = ..., runs_count: _Optional[int] = ..., revision: _Optional[int] = ..., incarnation: _Optional[int] = ..., created_at: _Optional[int] = ..., updated_at: _Optional[int] = ..., next_run_at: _Optional[int] = ..., finished_at: _Optional[int] = ..., starts_at: _Optional[int] = ..., owner: _Optional[str] = ..., tags: _Optional[_Mapping[str, str]] = ..., ends_at: _Optional[int] = ..., calendars: _Optional[_Iterable[str]] = ..., on_closed: _Optional[_Union[OnClosed, str]] = ..., business_day: _Optional[int] = ..., next_open_at: _Optional[int] = ..., calendar_position: _Optional[str] = ..., max_runs: _Optional[int] = ..., pause_after_failures: _Optional[int] = ..., jitter: _Optional[int] = ..., every_from: _Optional[_Union[EveryFrom, str]] = ..., backfill: _Optional[_Union[Backfill, _Mapping]] = ..., key: _Optional[str] = ..., postpone_max: _Optional[int] = ..., queue_timeout: _Optional[int] = ..., deadline: _Optional[int] = ..., delivery: _Optional[_Union[Delivery, str]] = ..., require: _Optional[_Mapping[str, str]] = ..., prefer: _Optional[_Mapping[str, str]] = ..., slots: _Optional[int] = ..., broadcast: _Optional[bool] = ..., after_task: _Optional[_Iterable[str]] = ..., on_upstream_failure: _Optional[_Union[OnUpstreamFailure, str]] = ..., notify: _Optional[_Mapping[str, str]] = ..., late_after: _Optional[int] = ..., retain: _Optional[int] = ..., steps: _Optional[_Iterable[_Union[Step, _Mapping]]] = ..., traceparent: _Optional[str] = ..., tracestate: _Optional[str] = ..., failing_since: _Optional[int] = ..., spec_changed_at: _Optional[int] = ..., unique: _Optional[str] = ..., unique_for: _Optional[int] = ..., on_finish: _Optional[str] = ..., on_failure: _Optional[str] = ..., hook_queue: _Optional[str] = ..., hook_retries: _Optional[int] = ..., lost_retries: _Optional[int] = ..., durable: _Optional[bool] = ..., **kwargs) -> None: ...

class Backfill(_message.Message):
    __slots__ = ("next_run_at", "to", "parallel", "fires", "last_run_at")
    NEXT_RUN_AT_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    PARALLEL_FIELD_NUMBER: _ClassVar[int]
    FIRES_FIELD_NUMBER: _ClassVar[int]
    LAST_RUN_AT_FIELD_NUMBER: _ClassVar[int]
    next_run_at: int
    to: int
    parallel: int
    fires: int
    last_run_at: int
    def __init__(self, next_run_at: _Optional[int] = ..., to: _Optional[int] = ..., parallel: _Optional[int] = ..., fires: _Optional[int] = ..., last_run_at: _Optional[int] = ...) -> None: ...

class Run(_message.Message):
    __slots__ = ("task_id", "run", "cause", "scheduled_for", "status", "reason", "attempts", "retry_of", "execution_id", "started_at", "finished_at", "task_name", "type", "queue", "moved_from")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    SCHEDULED_FOR_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    RETRY_OF_FIELD_NUMBER: _ClassVar[int]
    EXECUTION_ID_FIELD_NUMBER: _ClassVar[int]
    STARTED_AT_FIELD_NUMBER: _ClassVar[int]
    FINISHED_AT_FIELD_NUMBER: _ClassVar[int]
    TASK_NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    MOVED_FROM_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    run: int
    cause: RunCause
    scheduled_for: int
    status: TaskStatus
    reason: str
    attempts: int
    retry_of: int
    execution_id: int
    started_at: int
    finished_at: int
    task_name: str
    type: str
    queue: str
    moved_from: int
    def __init__(self, task_id: _Optional[str] = ..., run: _Optional[int] = ..., cause: _Optional[_Union[RunCause, str]] = ..., scheduled_for: _Optional[int] = ..., status: _Optional[_Union[TaskStatus, str]] = ..., reason: _Optional[str] = ..., attempts: _Optional[int] = ..., retry_of: _Optional[int] = ..., execution_id: _Optional[int] = ..., started_at: _Optional[int] = ..., finished_at: _Optional[int] = ..., task_name: _Optional[str] = ..., type: _Optional[str] = ..., queue: _Optional[str] = ..., moved_from: _Optional[int] = ...) -> None: ...

class Execution(_message.Message):
    __slots__ = ("id", "task_id", "run", "attempt", "worker_id", "status", "output", "error", "exit_code", "scheduled_for", "opened_at", "started_at", "finished_at", "signal", "task_name", "type", "queue", "progress", "error_class")
    ID_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    WORKER_ID_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    OUTPUT_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    EXIT_CODE_FIELD_NUMBER: _ClassVar[int]
    SCHEDULED_FOR_FIELD_NUMBER: _ClassVar[int]
    OPENED_AT_FIELD_NUMBER: _ClassVar[int]
    STARTED_AT_FIELD_NUMBER: _ClassVar[int]
    FINISHED_AT_FIELD_NUMBER: _ClassVar[int]
    SIGNAL_FIELD_NUMBER: _ClassVar[int]
    TASK_NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    ERROR_CLASS_FIELD_NUMBER: _ClassVar[int]
    id: int
    task_id: str
    run: int
    attempt: int
    worker_id: str
    status: ExecutionStatus
    output: bytes
    error: str
    exit_code: int
    scheduled_for: int
    opened_at: int
    started_at: int
    finished_at: int
    signal: int
    task_name: str
    type: str
    queue: str
    progress: Progress
    error_class: str
    def __init__(self, id: _Optional[int] = ..., task_id: _Optional[str] = ..., run: _Optional[int] = ..., attempt: _Optional[int] = ..., worker_id: _Optional[str] = ..., status: _Optional[_Union[ExecutionStatus, str]] = ..., output: _Optional[bytes] = ..., error: _Optional[str] = ..., exit_code: _Optional[int] = ..., scheduled_for: _Optional[int] = ..., opened_at: _Optional[int] = ..., started_at: _Optional[int] = ..., finished_at: _Optional[int] = ..., signal: _Optional[int] = ..., task_name: _Optional[str] = ..., type: _Optional[str] = ..., queue: _Optional[str] = ..., progress: _Optional[_Union[Progress, _Mapping]] = ..., error_class: _Optional[str] = ...) -> None: ...

class Progress(_message.Message):
    __slots__ = ("percent", "note", "at", "data")
    PERCENT_FIELD_NUMBER: _ClassVar[int]
    NOTE_FIELD_NUMBER: _ClassVar[int]
    AT_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    percent: int
    note: str
    at: int
    data: bytes
    def __init__(self, percent: _Optional[int] = ..., note: _Optional[str] = ..., at: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class Wait(_message.Message):
    __slots__ = ("code", "message", "since", "until", "position")
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    code: WaitCode
    message: str
    since: int
    until: int
    position: int
    def __init__(self, code: _Optional[_Union[WaitCode, str]] = ..., message: _Optional[str] = ..., since: _Optional[int] = ..., until: _Optional[int] = ..., position: _Optional[int] = ...) -> None: ...

class Pause(_message.Message):
    __slots__ = ("since", "note")
    SINCE_FIELD_NUMBER: _ClassVar[int]
    NOTE_FIELD_NUMBER: _ClassVar[int]
    since: int
    note: str
    def __init__(self, since: _Optional[int] = ..., note: _Optional[str] = ...) -> None: ...

class Error(_message.Message):
    __slots__ = ("code", "reason", "detail", "errors", "retry_after")
    CODE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    RETRY_AFTER_FIELD_NUMBER: _ClassVar[int]
    code: str
    reason: str
    detail: str
    errors: _containers.RepeatedCompositeFieldContainer[FieldError]
    retry_after: int
    def __init__(self, code: _Optional[str] = ..., reason: _Optional[str] = ..., detail: _Optional[str] = ..., errors: _Optional[_Iterable[_Union[FieldError, _Mapping]]] = ..., retry_after: _Optional[int] = ...) -> None: ...

class FieldError(_message.Message):
    __slots__ = ("field", "detail", "hint")
    FIELD_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    HINT_FIELD_NUMBER: _ClassVar[int]
    field: str
    detail: str
    hint: str
    def __init__(self, field: _Optional[str] = ..., detail: _Optional[str] = ..., hint: _Optional[str] = ...) -> None: ...
