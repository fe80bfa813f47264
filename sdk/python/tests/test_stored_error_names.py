"""The error classes of durable functions keep the names under which the cluster has stored them."""

import pickle

import pytest

from dtask.durable.flow_steps import StepTimeout
from dtask.durable.flow_values import EventMismatch
from dtask.durable.replay import ReplayError
from dtask.errors import class_name


@pytest.mark.parametrize(
    ("error", "stored"),
    [
        (ReplayError("wrong"), "dtask.replay.ReplayError"),
        (EventMismatch("wrong"), "dtask.flow_values.EventMismatch"),
        (StepTimeout("pay", 1), "dtask.flow_steps.StepTimeout"),
    ],
)
def test_error_class_keeps_its_stored_name(error: Exception, stored: str) -> None:
    assert class_name(error) == stored
    assert pickle.loads(pickle.dumps(type(error))) is type(error)
