"""The modules of durable functions have moved into `dtask.durable`. Their old paths and stored names still hold."""

import pickle
import subprocess
import sys
from importlib import import_module

import pytest

import dtask
from dtask.durable.flow_steps import StepTimeout
from dtask.durable.flow_values import EventMismatch
from dtask.durable.replay import ReplayError
from dtask.errors import class_name

# The classes and functions that each module defined in version 0.3.0.
RELEASED = {
    "children": "Child, Children",
    "durable": "DurableSignature",
    "flow": "Flow, Halted, idempotency_key",
    "flow_values": "Done, EventMismatch, FlowValues, decode, encode, has_set, read_event, unreadable, without_sets",
    "replay": "Replay, ReplayError, Scope, check_full_name, check_name, diverged, pending, succeeded, wait_ms",
}


@pytest.mark.parametrize("module", RELEASED)
def test_released_path_can_be_the_first_import(module: str) -> None:
    subprocess.run([sys.executable, "-c", f"from dtask.{module} import {RELEASED[module]}"], check=True)


@pytest.mark.parametrize("module", sorted(RELEASED.keys() - {"durable"}))
def test_released_path_names_the_moved_module_and_not_a_copy(module: str) -> None:
    assert getattr(dtask, module) is import_module(f"dtask.{module}") is import_module(f"dtask.durable.{module}")


@pytest.mark.parametrize(
    ("error", "stored"),
    [
        (ReplayError("wrong"), "dtask.replay.ReplayError"),
        (EventMismatch("wrong"), "dtask.flow_values.EventMismatch"),
        (StepTimeout("pay", 1, is_running=False), "dtask.flow_steps.StepTimeout"),
    ],
)
def test_error_class_keeps_its_stored_name(error: Exception, stored: str) -> None:
    assert class_name(error) == stored
    assert pickle.loads(pickle.dumps(type(error))) is type(error)
