from dtask.v1 import types_pb2 as _types_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Act(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ACT_UNSPECIFIED: _ClassVar[Act]
    ACT_CANCEL: _ClassVar[Act]
    ACT_RETRY: _ClassVar[Act]
    ACT_DELETE: _ClassVar[Act]
    ACT_PAUSE: _ClassVar[Act]
    ACT_RESUME: _ClassVar[Act]
    ACT_ERASE: _ClassVar[Act]

class EventOutcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    EVENT_OUTCOME_UNSPECIFIED: _ClassVar[EventOutcome]
    EVENT_OUTCOME_DELIVERED: _ClassVar[EventOutcome]
    EVENT_OUTCOME_BUFFERED: _ClassVar[EventOutcome]
    EVENT_OUTCOME_REPEATED: _ClassVar[EventOutcome]
ACT_UNSPECIFIED: Act
ACT_CANCEL: Act
ACT_RETRY: Act
ACT_DELETE: Act
ACT_PAUSE: Act
ACT_RESUME: Act
ACT_ERASE: Act
EVENT_OUTCOME_UNSPECIFIED: EventOutcome
EVENT_OUTCOME_DELIVERED: EventOutcome
EVENT_OUTCOME_BUFFERED: EventOutcome
EVENT_OUTCOME_REPEATED: EventOutcome

class SubmitTaskRequest(_message.Message):
    __slots__ = ("task", "request_id", "retry", "delay")
    TASK_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    RETRY_FIELD_NUMBER: _ClassVar[int]
    DELAY_FIELD_NUMBER: _ClassVar[int]
    task: _types_pb2.TaskSpec
    request_id: str
    retry: bool
    delay: int
    def __init__(self, task: _Optional[_Union[_types_pb2.TaskSpec, _Mapping]] = ..., request_id: _Optional[str] = ..., retry: _Optional[bool] = ..., delay: _Optional[int] = ...) -> None: ...

class SubmitTaskResponse(_message.Message):
    __slots__ = ("id", "created", "status", "created_at", "next_run_at", "incarnation")
    ID_FIELD_NUMBER: _ClassVar[int]
    CREATED_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_FIELD_NUMBER: _ClassVar[int]
    NEXT_RUN_AT_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    id: str
    created: bool
    status: _types_pb2.TaskStatus
    created_at: int
    next_run_at: int
    incarnation: int
    def __init__(self, id: _Optional[str] = ..., created: _Optional[bool] = ..., status: _Optional[_Union[_types_pb2.TaskStatus, str]] = ..., created_at: _Optional[int] = ..., next_run_at: _Optional[int] = ..., incarnation: _Optional[int] = ...) -> None: ...

class SubmitTasksRequest(_message.Message):
    __slots__ = ("tasks", "request_id", "retry")
    TASKS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    RETRY_FIELD_NUMBER: _ClassVar[int]
    tasks: _containers.RepeatedCompositeFieldContainer[_types_pb2.TaskSpec]
    request_id: str
    retry: bool
    def __init__(self, tasks: _Optional[_Iterable[_Union[_types_pb2.TaskSpec, _Mapping]]] = ..., request_id: _Optional[str] = ..., retry: _Optional[bool] = ...) -> None: ...

class SubmitTasksResponse(_message.Message):
    __slots__ = ("results",)
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[SubmitResult]
    def __init__(self, results: _Optional[_Iterable[_Union[SubmitResult, _Mapping]]] = ...) -> None: ...

class SubmitResult(_message.Message):
    __slots__ = ("accepted", "error")
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    accepted: SubmitTaskResponse
    error: _types_pb2.Error
    def __init__(self, accepted: _Optional[_Union[SubmitTaskResponse, _Mapping]] = ..., error: _Optional[_Union[_types_pb2.Error, _Mapping]] = ...) -> None: ...

class SubmitWithResultsRequest(_message.Message):
    __slots__ = ("tasks", "request_id", "push_results", "retry")
    TASKS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    PUSH_RESULTS_FIELD_NUMBER: _ClassVar[int]
    RETRY_FIELD_NUMBER: _ClassVar[int]
    tasks: _containers.RepeatedCompositeFieldContainer[_types_pb2.TaskSpec]
    request_id: str
    push_results: bool
    retry: bool
    def __init__(self, tasks: _Optional[_Iterable[_Union[_types_pb2.TaskSpec, _Mapping]]] = ..., request_id: _Optional[str] = ..., push_results: _Optional[bool] = ..., retry: _Optional[bool] = ...) -> None: ...

class SubmitWithResultsResponse(_message.Message):
    __slots__ = ("batch", "pushed")
    BATCH_FIELD_NUMBER: _ClassVar[int]
    PUSHED_FIELD_NUMBER: _ClassVar[int]
    batch: SubmitTasksResponse
    pushed: _containers.RepeatedCompositeFieldContainer[PushedResult]
    def __init__(self, batch: _Optional[_Union[SubmitTasksResponse, _Mapping]] = ..., pushed: _Optional[_Iterable[_Union[PushedResult, _Mapping]]] = ...) -> None: ...

class PushedResult(_message.Message):
    __slots__ = ("incarnation", "has_output", "output")
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    HAS_OUTPUT_FIELD_NUMBER: _ClassVar[int]
    OUTPUT_FIELD_NUMBER: _ClassVar[int]
    incarnation: int
    has_output: bool
    output: bytes
    def __init__(self, incarnation: _Optional[int] = ..., has_output: _Optional[bool] = ..., output: _Optional[bytes] = ...) -> None: ...

class GetTaskRequest(_message.Message):
    __slots__ = ("id", "stale")
    ID_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    id: str
    stale: bool
    def __init__(self, id: _Optional[str] = ..., stale: _Optional[bool] = ...) -> None: ...

class GetStatusResponse(_message.Message):
    __slots__ = ("id", "status", "wait", "last_run", "revision", "next_run_at", "finished_at", "paused")
    ID_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    LAST_RUN_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    NEXT_RUN_AT_FIELD_NUMBER: _ClassVar[int]
    FINISHED_AT_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    id: str
    status: _types_pb2.TaskStatus
    wait: _types_pb2.Wait
    last_run: _types_pb2.Run
    revision: int
    next_run_at: int
    finished_at: int
    paused: _types_pb2.Pause
    def __init__(self, id: _Optional[str] = ..., status: _Optional[_Union[_types_pb2.TaskStatus, str]] = ..., wait: _Optional[_Union[_types_pb2.Wait, _Mapping]] = ..., last_run: _Optional[_Union[_types_pb2.Run, _Mapping]] = ..., revision: _Optional[int] = ..., next_run_at: _Optional[int] = ..., finished_at: _Optional[int] = ..., paused: _Optional[_Union[_types_pb2.Pause, _Mapping]] = ...) -> None: ...

class ListTasksRequest(_message.Message):
    __slots__ = ("status", "type", "queue", "name", "created_after", "created_before", "order_by", "page_size", "page_token", "stale", "view", "recurring", "failing", "owner", "tag", "prefix", "one_off", "error", "error_group", "exit_code", "worker", "finished_after", "finished_before", "payload_field", "count")
    STATUS_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    CREATED_AFTER_FIELD_NUMBER: _ClassVar[int]
    CREATED_BEFORE_FIELD_NUMBER: _ClassVar[int]
    ORDER_BY_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    RECURRING_FIELD_NUMBER: _ClassVar[int]
    FAILING_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    TAG_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    ONE_OFF_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    ERROR_GROUP_FIELD_NUMBER: _ClassVar[int]
    EXIT_CODE_FIELD_NUMBER: _ClassVar[int]
    WORKER_FIELD_NUMBER: _ClassVar[int]
    FINISHED_AFTER_FIELD_NUMBER: _ClassVar[int]
    FINISHED_BEFORE_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    status: _containers.RepeatedScalarFieldContainer[_types_pb2.TaskStatus]
    type: str
    queue: str
    name: str
    created_after: int
    created_before: int
    order_by: str
    page_size: int
    page_token: str
    stale: bool
    view: _types_pb2.View
    recurring: bool
    failing: bool
    owner: str
    tag: _containers.RepeatedScalarFieldContainer[str]
    prefix: str
    one_off: bool
    error: str
    error_group: str
    exit_code: int
    worker: str
    finished_after: int
    finished_before: int
    payload_field: _containers.RepeatedScalarFieldContainer[str]
    count: bool
    def __init__(self, status: _Optional[_Iterable[_Union[_types_pb2.TaskStatus, str]]] = ..., type: _Optional[str] = ..., queue: _Optional[str] = ..., name: _Optional[str] = ..., created_after: _Optional[int] = ..., created_before: _Optional[int] = ..., order_by: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., stale: _Optional[bool] = ..., view: _Optional[_Union[_types_pb2.View, str]] = ..., recurring: _Optional[bool] = ..., failing: _Optional[bool] = ..., owner: _Optional[str] = ..., tag: _Optional[_Iterable[str]] = ..., prefix: _Optional[str] = ..., one_off: _Optional[bool] = ..., error: _Optional[str] = ..., error_group: _Optional[str] = ..., exit_code: _Optional[int] = ..., worker: _Optional[str] = ..., finished_after: _Optional[int] = ..., finished_before: _Optional[int] = ..., payload_field: _Optional[_Iterable[str]] = ..., count: _Optional[bool] = ...) -> None: ...

class StatusCount(_message.Message):
    __slots__ = ("status", "count", "exact")
    STATUS_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    EXACT_FIELD_NUMBER: _ClassVar[int]
    status: _types_pb2.TaskStatus
    count: int
    exact: bool
    def __init__(self, status: _Optional[_Union[_types_pb2.TaskStatus, str]] = ..., count: _Optional[int] = ..., exact: _Optional[bool] = ...) -> None: ...

class ListTasksResponse(_message.Message):
    __slots__ = ("tasks", "next_page_token", "partial", "stopped", "searched", "counts")
    TASKS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    PARTIAL_FIELD_NUMBER: _ClassVar[int]
    STOPPED_FIELD_NUMBER: _ClassVar[int]
    SEARCHED_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    tasks: _containers.RepeatedCompositeFieldContainer[_types_pb2.Task]
    next_page_token: str
    partial: bool
    stopped: bool
    searched: bool
    counts: _containers.RepeatedCompositeFieldContainer[StatusCount]
    def __init__(self, tasks: _Optional[_Iterable[_Union[_types_pb2.Task, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., partial: _Optional[bool] = ..., stopped: _Optional[bool] = ..., searched: _Optional[bool] = ..., counts: _Optional[_Iterable[_Union[StatusCount, _Mapping]]] = ...) -> None: ...

class UpdateTaskRequest(_message.Message):
    __slots__ = ("task", "reset", "replace", "revision", "incarnation")
    TASK_FIELD_NUMBER: _ClassVar[int]
    RESET_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    task: _types_pb2.TaskSpec
    reset: _containers.RepeatedScalarFieldContainer[str]
    replace: bool
    revision: int
    incarnation: int
    def __init__(self, task: _Optional[_Union[_types_pb2.TaskSpec, _Mapping]] = ..., reset: _Optional[_Iterable[str]] = ..., replace: _Optional[bool] = ..., revision: _Optional[int] = ..., incarnation: _Optional[int] = ...) -> None: ...

class PauseTaskRequest(_message.Message):
    __slots__ = ("id", "note")
    ID_FIELD_NUMBER: _ClassVar[int]
    NOTE_FIELD_NUMBER: _ClassVar[int]
    id: str
    note: str
    def __init__(self, id: _Optional[str] = ..., note: _Optional[str] = ...) -> None: ...

class ResumeTaskRequest(_message.Message):
    __slots__ = ("id", "missed")
    ID_FIELD_NUMBER: _ClassVar[int]
    MISSED_FIELD_NUMBER: _ClassVar[int]
    id: str
    missed: _types_pb2.Missed
    def __init__(self, id: _Optional[str] = ..., missed: _Optional[_Union[_types_pb2.Missed, str]] = ...) -> None: ...

class BackfillTaskRequest(_message.Message):
    __slots__ = ("id", "to", "parallel", "stop", "request_id", "dry_run", "retry")
    ID_FIELD_NUMBER: _ClassVar[int]
    FROM_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    PARALLEL_FIELD_NUMBER: _ClassVar[int]
    STOP_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    RETRY_FIELD_NUMBER: _ClassVar[int]
    id: str
    to: int
    parallel: int
    stop: bool
    request_id: str
    dry_run: bool
    retry: bool
    def __init__(self, id: _Optional[str] = ..., to: _Optional[int] = ..., parallel: _Optional[int] = ..., stop: _Optional[bool] = ..., request_id: _Optional[str] = ..., dry_run: _Optional[bool] = ..., retry: _Optional[bool] = ..., **kwargs) -> None: ...

class CancelTaskRequest(_message.Message):
    __slots__ = ("id", "run", "request_id", "retry")
    ID_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    RETRY_FIELD_NUMBER: _ClassVar[int]
    id: str
    run: int
    request_id: str
    retry: bool
    def __init__(self, id: _Optional[str] = ..., run: _Optional[int] = ..., request_id: _Optional[str] = ..., retry: _Optional[bool] = ...) -> None: ...

class TriggerTaskRequest(_message.Message):
    __slots__ = ("id", "request_id", "payload", "overlap", "retry")
    ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    OVERLAP_FIELD_NUMBER: _ClassVar[int]
    RETRY_FIELD_NUMBER: _ClassVar[int]
    id: str
    request_id: str
    payload: bytes
    overlap: _types_pb2.Overlap
    retry: bool
    def __init__(self, id: _Optional[str] = ..., request_id: _Optional[str] = ..., payload: _Optional[bytes] = ..., overlap: _Optional[_Union[_types_pb2.Overlap, str]] = ..., retry: _Optional[bool] = ...) -> None: ...

class RetryTaskRequest(_message.Message):
    __slots__ = ("id", "run", "request_id", "payload", "all_steps", "from_step", "retry")
    ID_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    ALL_STEPS_FIELD_NUMBER: _ClassVar[int]
    FROM_STEP_FIELD_NUMBER: _ClassVar[int]
    RETRY_FIELD_NUMBER: _ClassVar[int]
    id: str
    run: int
    request_id: str
    payload: bytes
    all_steps: bool
    from_step: str
    retry: bool
    def __init__(self, id: _Optional[str] = ..., run: _Optional[int] = ..., request_id: _Optional[str] = ..., payload: _Optional[bytes] = ..., all_steps: _Optional[bool] = ..., from_step: _Optional[str] = ..., retry: _Optional[bool] = ...) -> None: ...

class SendEventRequest(_message.Message):
    __slots__ = ("id", "name", "value", "run", "if_waiting", "request_id", "retry")
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    IF_WAITING_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    RETRY_FIELD_NUMBER: _ClassVar[int]
    id: str
    name: str
    value: bytes
    run: int
    if_waiting: bool
    request_id: str
    retry: bool
    def __init__(self, id: _Optional[str] = ..., name: _Optional[str] = ..., value: _Optional[bytes] = ..., run: _Optional[int] = ..., if_waiting: _Optional[bool] = ..., request_id: _Optional[str] = ..., retry: _Optional[bool] = ...) -> None: ...

class SendEventResponse(_message.Message):
    __slots__ = ("outcome",)
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    outcome: EventOutcome
    def __init__(self, outcome: _Optional[_Union[EventOutcome, str]] = ...) -> None: ...

class ListJournalRequest(_message.Message):
    __slots__ = ("task_id", "run", "page_size", "page_token")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    run: int
    page_size: int
    page_token: str
    def __init__(self, task_id: _Optional[str] = ..., run: _Optional[int] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListJournalResponse(_message.Message):
    __slots__ = ("changes", "next_page_token", "partial", "run")
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    PARTIAL_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    changes: _containers.RepeatedCompositeFieldContainer[JournalChange]
    next_page_token: str
    partial: bool
    run: int
    def __init__(self, changes: _Optional[_Iterable[_Union[JournalChange, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., partial: _Optional[bool] = ..., run: _Optional[int] = ...) -> None: ...

class JournalChange(_message.Message):
    __slots__ = ("at", "name", "kind", "action", "value", "error", "due_at", "execution_id", "child_id", "type", "error_class", "fingerprint", "child_number")
    AT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    ACTION_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    DUE_AT_FIELD_NUMBER: _ClassVar[int]
    EXECUTION_ID_FIELD_NUMBER: _ClassVar[int]
    CHILD_ID_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    ERROR_CLASS_FIELD_NUMBER: _ClassVar[int]
    FINGERPRINT_FIELD_NUMBER: _ClassVar[int]
    CHILD_NUMBER_FIELD_NUMBER: _ClassVar[int]
    at: int
    name: str
    kind: str
    action: str
    value: bytes
    error: str
    due_at: int
    execution_id: int
    child_id: str
    type: str
    error_class: str
    fingerprint: int
    child_number: int
    def __init__(self, at: _Optional[int] = ..., name: _Optional[str] = ..., kind: _Optional[str] = ..., action: _Optional[str] = ..., value: _Optional[bytes] = ..., error: _Optional[str] = ..., due_at: _Optional[int] = ..., execution_id: _Optional[int] = ..., child_id: _Optional[str] = ..., type: _Optional[str] = ..., error_class: _Optional[str] = ..., fingerprint: _Optional[int] = ..., child_number: _Optional[int] = ...) -> None: ...

class GetGraphRequest(_message.Message):
    __slots__ = ("id", "run")
    ID_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    id: str
    run: int
    def __init__(self, id: _Optional[str] = ..., run: _Optional[int] = ...) -> None: ...

class DeleteTaskRequest(_message.Message):
    __slots__ = ("id", "cancel")
    ID_FIELD_NUMBER: _ClassVar[int]
    CANCEL_FIELD_NUMBER: _ClassVar[int]
    id: str
    cancel: bool
    def __init__(self, id: _Optional[str] = ..., cancel: _Optional[bool] = ...) -> None: ...

class ActOnTasksRequest(_message.Message):
    __slots__ = ("act", "filter", "ids", "all", "dry_run", "as_of", "page_size", "page_token", "request_id", "cancel", "note", "missed", "seen", "retry", "search", "rate")
    ACT_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    IDS_FIELD_NUMBER: _ClassVar[int]
    ALL_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    AS_OF_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    CANCEL_FIELD_NUMBER: _ClassVar[int]
    NOTE_FIELD_NUMBER: _ClassVar[int]
    MISSED_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    RETRY_FIELD_NUMBER: _ClassVar[int]
    SEARCH_FIELD_NUMBER: _ClassVar[int]
    RATE_FIELD_NUMBER: _ClassVar[int]
    act: Act
    filter: ListTasksRequest
    ids: _containers.RepeatedScalarFieldContainer[str]
    all: bool
    dry_run: bool
    as_of: int
    page_size: int
    page_token: str
    request_id: str
    cancel: bool
    note: str
    missed: _types_pb2.Missed
    seen: str
    retry: bool
    search: ListTasksRequest
    rate: int
    def __init__(self, act: _Optional[_Union[Act, str]] = ..., filter: _Optional[_Union[ListTasksRequest, _Mapping]] = ..., ids: _Optional[_Iterable[str]] = ..., all: _Optional[bool] = ..., dry_run: _Optional[bool] = ..., as_of: _Optional[int] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., request_id: _Optional[str] = ..., cancel: _Optional[bool] = ..., note: _Optional[str] = ..., missed: _Optional[_Union[_types_pb2.Missed, str]] = ..., seen: _Optional[str] = ..., retry: _Optional[bool] = ..., search: _Optional[_Union[ListTasksRequest, _Mapping]] = ..., rate: _Optional[int] = ...) -> None: ...

class ActOnTasksResponse(_message.Message):
    __slots__ = ("count", "capped", "first", "as_of", "done", "refused", "left", "faults", "next_page_token", "partial", "seen", "schedule_count", "schedules", "kept_schedules", "kept_steps", "erasing")
    COUNT_FIELD_NUMBER: _ClassVar[int]
    CAPPED_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    AS_OF_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    LEFT_FIELD_NUMBER: _ClassVar[int]
    FAULTS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    PARTIAL_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_COUNT_FIELD_NUMBER: _ClassVar[int]
    SCHEDULES_FIELD_NUMBER: _ClassVar[int]
    KEPT_SCHEDULES_FIELD_NUMBER: _ClassVar[int]
    KEPT_STEPS_FIELD_NUMBER: _ClassVar[int]
    ERASING_FIELD_NUMBER: _ClassVar[int]
    count: int
    capped: bool
    first: _containers.RepeatedScalarFieldContainer[str]
    as_of: int
    done: int
    refused: int
    left: int
    faults: _containers.RepeatedCompositeFieldContainer[RefusedTask]
    next_page_token: str
    partial: bool
    seen: str
    schedule_count: int
    schedules: _containers.RepeatedScalarFieldContainer[str]
    kept_schedules: int
    kept_steps: int
    erasing: int
    def __init__(self, count: _Optional[int] = ..., capped: _Optional[bool] = ..., first: _Optional[_Iterable[str]] = ..., as_of: _Optional[int] = ..., done: _Optional[int] = ..., refused: _Optional[int] = ..., left: _Optional[int] = ..., faults: _Optional[_Iterable[_Union[RefusedTask, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., partial: _Optional[bool] = ..., seen: _Optional[str] = ..., schedule_count: _Optional[int] = ..., schedules: _Optional[_Iterable[str]] = ..., kept_schedules: _Optional[int] = ..., kept_steps: _Optional[int] = ..., erasing: _Optional[int] = ...) -> None: ...

class RefusedTask(_message.Message):
    __slots__ = ("id", "error")
    ID_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    id: str
    error: _types_pb2.Error
    def __init__(self, id: _Optional[str] = ..., error: _Optional[_Union[_types_pb2.Error, _Mapping]] = ...) -> None: ...

class WaitTaskRequest(_message.Message):
    __slots__ = ("id", "run", "timeout", "include_execution")
    ID_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_EXECUTION_FIELD_NUMBER: _ClassVar[int]
    id: str
    run: int
    timeout: int
    include_execution: bool
    def __init__(self, id: _Optional[str] = ..., run: _Optional[int] = ..., timeout: _Optional[int] = ..., include_execution: _Optional[bool] = ...) -> None: ...

class WaitTaskResponse(_message.Message):
    __slots__ = ("done", "task", "execution", "error_class")
    DONE_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    EXECUTION_FIELD_NUMBER: _ClassVar[int]
    ERROR_CLASS_FIELD_NUMBER: _ClassVar[int]
    done: bool
    task: _types_pb2.Task
    execution: _types_pb2.Execution
    error_class: str
    def __init__(self, done: _Optional[bool] = ..., task: _Optional[_Union[_types_pb2.Task, _Mapping]] = ..., execution: _Optional[_Union[_types_pb2.Execution, _Mapping]] = ..., error_class: _Optional[str] = ...) -> None: ...

class ListRunsRequest(_message.Message):
    __slots__ = ("task_id", "page_size", "page_token", "stale", "order_by", "to")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    ORDER_BY_FIELD_NUMBER: _ClassVar[int]
    FROM_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    page_size: int
    page_token: str
    stale: bool
    order_by: str
    to: int
    def __init__(self, task_id: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., stale: _Optional[bool] = ..., order_by: _Optional[str] = ..., to: _Optional[int] = ..., **kwargs) -> None: ...

class ListRunsResponse(_message.Message):
    __slots__ = ("runs", "next_page_token", "partial")
    RUNS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    PARTIAL_FIELD_NUMBER: _ClassVar[int]
    runs: _containers.RepeatedCompositeFieldContainer[_types_pb2.Run]
    next_page_token: str
    partial: bool
    def __init__(self, runs: _Optional[_Iterable[_Union[_types_pb2.Run, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., partial: _Optional[bool] = ...) -> None: ...

class ExplainTaskRequest(_message.Message):
    __slots__ = ("id", "at", "run", "stale")
    ID_FIELD_NUMBER: _ClassVar[int]
    AT_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    id: str
    at: str
    run: int
    stale: bool
    def __init__(self, id: _Optional[str] = ..., at: _Optional[str] = ..., run: _Optional[int] = ..., stale: _Optional[bool] = ...) -> None: ...

class ExplainTaskResponse(_message.Message):
    __slots__ = ("task_id", "summary", "run", "spans", "partial", "timezone")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    SUMMARY_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    SPANS_FIELD_NUMBER: _ClassVar[int]
    PARTIAL_FIELD_NUMBER: _ClassVar[int]
    TIMEZONE_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    summary: str
    run: _types_pb2.Run
    spans: _containers.RepeatedCompositeFieldContainer[RunSpan]
    partial: bool
    timezone: str
    def __init__(self, task_id: _Optional[str] = ..., summary: _Optional[str] = ..., run: _Optional[_Union[_types_pb2.Run, _Mapping]] = ..., spans: _Optional[_Iterable[_Union[RunSpan, _Mapping]]] = ..., partial: _Optional[bool] = ..., timezone: _Optional[str] = ...) -> None: ...

class RunSpan(_message.Message):
    __slots__ = ("to", "code", "message", "actor", "tasks", "possible")
    FROM_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    ACTOR_FIELD_NUMBER: _ClassVar[int]
    TASKS_FIELD_NUMBER: _ClassVar[int]
    POSSIBLE_FIELD_NUMBER: _ClassVar[int]
    to: int
    code: str
    message: str
    actor: str
    tasks: _containers.RepeatedScalarFieldContainer[str]
    possible: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, to: _Optional[int] = ..., code: _Optional[str] = ..., message: _Optional[str] = ..., actor: _Optional[str] = ..., tasks: _Optional[_Iterable[str]] = ..., possible: _Optional[_Iterable[str]] = ..., **kwargs) -> None: ...

class ListExecutionsRequest(_message.Message):
    __slots__ = ("task_id", "status", "worker", "queue", "run", "page_size", "page_token", "stale", "view", "order_by", "to", "type")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    WORKER_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    ORDER_BY_FIELD_NUMBER: _ClassVar[int]
    FROM_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    status: _containers.RepeatedScalarFieldContainer[_types_pb2.ExecutionStatus]
    worker: str
    queue: str
    run: int
    page_size: int
    page_token: str
    stale: bool
    view: _types_pb2.View
    order_by: str
    to: int
    type: str
    def __init__(self, task_id: _Optional[str] = ..., status: _Optional[_Iterable[_Union[_types_pb2.ExecutionStatus, str]]] = ..., worker: _Optional[str] = ..., queue: _Optional[str] = ..., run: _Optional[int] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., stale: _Optional[bool] = ..., view: _Optional[_Union[_types_pb2.View, str]] = ..., order_by: _Optional[str] = ..., to: _Optional[int] = ..., type: _Optional[str] = ..., **kwargs) -> None: ...

class ListExecutionsResponse(_message.Message):
    __slots__ = ("executions", "next_page_token", "partial")
    EXECUTIONS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    PARTIAL_FIELD_NUMBER: _ClassVar[int]
    executions: _containers.RepeatedCompositeFieldContainer[_types_pb2.Execution]
    next_page_token: str
    partial: bool
    def __init__(self, executions: _Optional[_Iterable[_Union[_types_pb2.Execution, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., partial: _Optional[bool] = ...) -> None: ...

class GetExecutionRequest(_message.Message):
    __slots__ = ("id", "stale")
    ID_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    id: int
    stale: bool
    def __init__(self, id: _Optional[int] = ..., stale: _Optional[bool] = ...) -> None: ...

class StreamLogsRequest(_message.Message):
    __slots__ = ("task_id", "execution_id", "run", "offset", "follow")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    EXECUTION_ID_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    execution_id: int
    run: int
    offset: int
    follow: bool
    def __init__(self, task_id: _Optional[str] = ..., execution_id: _Optional[int] = ..., run: _Optional[int] = ..., offset: _Optional[int] = ..., follow: _Optional[bool] = ...) -> None: ...

class WatchEventsRequest(_message.Message):
    __slots__ = ("after", "queue")
    AFTER_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    after: int
    queue: str
    def __init__(self, after: _Optional[int] = ..., queue: _Optional[str] = ...) -> None: ...

class WatchEventsResponse(_message.Message):
    __slots__ = ("events",)
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    events: _containers.RepeatedCompositeFieldContainer[Event]
    def __init__(self, events: _Optional[_Iterable[_Union[Event, _Mapping]]] = ...) -> None: ...

class Event(_message.Message):
    __slots__ = ("cursor", "task_id", "incarnation", "run", "status", "at", "deleted", "missed", "queue", "type")
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    AT_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    MISSED_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    cursor: int
    task_id: str
    incarnation: int
    run: int
    status: _types_pb2.TaskStatus
    at: int
    deleted: bool
    missed: bool
    queue: str
    type: str
    def __init__(self, cursor: _Optional[int] = ..., task_id: _Optional[str] = ..., incarnation: _Optional[int] = ..., run: _Optional[int] = ..., status: _Optional[_Union[_types_pb2.TaskStatus, str]] = ..., at: _Optional[int] = ..., deleted: _Optional[bool] = ..., missed: _Optional[bool] = ..., queue: _Optional[str] = ..., type: _Optional[str] = ...) -> None: ...

class AttachLogsRequest(_message.Message):
    __slots__ = ("task_id", "execution_id", "offset")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    EXECUTION_ID_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    execution_id: int
    offset: int
    def __init__(self, task_id: _Optional[str] = ..., execution_id: _Optional[int] = ..., offset: _Optional[int] = ...) -> None: ...

class LogChunk(_message.Message):
    __slots__ = ("execution_id", "offset", "data", "end", "stderr", "missing")
    EXECUTION_ID_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    STDERR_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    execution_id: int
    offset: int
    data: bytes
    end: bool
    stderr: bool
    missing: int
    def __init__(self, execution_id: _Optional[int] = ..., offset: _Optional[int] = ..., data: _Optional[bytes] = ..., end: _Optional[bool] = ..., stderr: _Optional[bool] = ..., missing: _Optional[int] = ...) -> None: ...
