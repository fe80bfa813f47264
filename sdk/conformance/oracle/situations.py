"""The situations that the random programs must reach, so that a weaker generator does not go unnoticed."""

from enum import Enum, auto


class Situation(Enum):
    WRITE_LOST = auto()
    ANSWER_LOST = auto()
    WRITE_REFUSED = auto()
    YIELDED = auto()
    EARLY_EVENT = auto()
    NAME_ESCAPED = auto()
    LOOP_RESUMED = auto()
    LOOP_LEFT_BY_ERROR = auto()
    ITERATION_AWAITS_CHILD = auto()
    MAP_RETURNED = auto()
    RACE_WON = auto()
    RETRY_RESUMED = auto()
    RETRIES_USED_UP = auto()
    RELEASE_REPLAYED = auto()
    GUARD_STAYED_FALSE = auto()
    ENTRY_WITHOUT_FINGERPRINT = auto()
    CALL_WITHOUT_FINGERPRINT = auto()
    MISMATCH_TOLERATED = auto()
    DIVERGED_ON_UNREAD_ENTRY = auto()
    DIVERGED_ON_KIND = auto()
    DIVERGED_ON_CHILD_TYPE = auto()
    DIVERGED_ON_EARLIER_CALL = auto()
    DIVERGED_ON_SECOND_ENTRY = auto()
    DIVERGED_AFTER_MISMATCH = auto()
    DIVERGED_ON_ITEMS = auto()
    DIVERGED_ON_CANDIDATES = auto()
    FINISHED_AFTER_ROLLBACK = auto()
    FINISHED_AFTER_BREAKING_CHANGE = auto()
