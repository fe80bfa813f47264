"""Durable functions: tasks that record their calls in a journal, so that a later attempt can replay them.

Programs use `@app.durable`, `dtask.Flow`, `dtask.Child`, `dtask.Done` and `dtask.idempotency_key`. The rest of this
package is internal. docs/internals/durable-functions.md states the rules that every SDK follows.

Parts:
    signature       Runs the function as a task, and turns a halt into the ending of its attempt.
    flow            The calls that the function makes. `flow_calls` runs them one at a time, and keeps the halt.
    replay          The journal of one attempt: which entry a call reads, and when it may write a new one.
    writer          Commits the writes, and holds guards and a step's result back for the next one.
    timers          Records the timeouts that the function has entered, so that a wait inside one is refused.
    flow_steps      Steps, with their retries. `step_keys` gives each one its idempotency key.
    children        Children, maps, races and compensations.
    flow_values     Encodes and decodes recorded values by the function's annotations.
    entry_identity  The names and fingerprints of entries.
    step_inputs     Hashes the input of a step or a loop, or refuses the call. `outside` finds the exempt objects.

Callers:
    `App.durable` creates a `DurableSignature`. For each attempt, `dtask.worker.handlers` calls its `attach` with the
    journal and a function that commits a write. `dtask.worker.writes` keeps the unanswered writes, and
    `dtask.worker.step_timeout` stops a step that takes too long. `dtask.check_command` replays journals without
    writing, and `dtask.testing.faults` injects faults between the calls.

Invariants:
    - A step starts and an attempt ends only after the leader has answered the write of each earlier result.
    - A call returns the recorded value, also in the attempt that recorded it, so that a replay cannot differ.
    - No call gets the result or the key of another input, unless it has opted out or 0.4.0 has recorded its entry.
    - The first halt (a suspension, a step's exception or a `ReplayError`) decides how the attempt ends, even if the
      function catches it.
    - Journals outlive a deploy. Entry names, fingerprints and the names of error classes must not change.
    - `dtask.task` imports `flow`, and `signature` imports `dtask.task`. This file therefore imports no part at its top.

Example:
    @app.durable
    async def order(flow: dtask.Flow, id: str) -> None:
        receipt = await flow.step("charge", charge, id)
        await flow.sleep("wait", "1h")
        await flow.step("ship", ship, receipt)

    Attempt 1 has an empty journal. It runs `charge` and writes its result. It then writes the pending timer `wait`,
    which raises `Suspended`, so the attempt ends and frees its slot. An hour later, the cluster completes the timer and
    starts attempt 2 on any worker. That attempt reads `charge` and `wait` from the journal, and runs only `ship`.
"""

from __future__ import annotations

import sys
from importlib import import_module


def _register_stored_names() -> None:
    """Lets pickle find the error classes whose stored names have these modules. `dtask` calls this after its imports."""
    for name in ("flow_steps", "flow_values", "replay"):
        sys.modules[f"dtask.{name}"] = import_module(f"{__name__}.{name}")
