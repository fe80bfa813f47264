"""The task type `flow` as a durable script, which makes its calls with `dtask flow`.

Without arguments, it performs the payload on stdin. It runs itself for the body of each step and loop.
"""

import json
import os
import subprocess
import sys
import time
from typing import Any

Operation = dict[str, Any]
TIMED_OUT = 7


def call(*words: str) -> Any:
    """Raises CalledProcessError if `dtask flow` fails."""
    output = subprocess.run(["dtask", "flow", *words], stdout=subprocess.PIPE, check=True).stdout
    return json.loads(output or "null")


def body(file: str, operation: Operation) -> list[str]:
    return ["--", sys.executable, "-S", "-E", __file__, file, json.dumps(operation)]


def perform(file: str, operation: Operation) -> Any:
    try:
        return perform_uncaught(file, operation)
    except subprocess.CalledProcessError as error:
        if "changed" in operation and error.returncode == 1:
            return False
        if not operation.get("catch"):
            raise
        return "timed out" if error.returncode == TIMED_OUT else "caught"


def perform_uncaught(file: str, operation: Operation) -> Any:
    match operation:
        case {"step": name}:
            options = ["--record-failure"] if operation.get("fail") == "permanent" else []
            return call("step", name, *options, *body(file, operation))
        case {"sleep": name, "ms": ms}:
            return call("sleep", name, f"{ms}ms")
        case {"event": name, "ms": ms}:
            return call("event", name, "--timeout", f"{ms}ms")
        case {"event": name}:
            return call("event", name)
        case {"changed": name}:
            call("changed", name)
            return True
        case {"loop": name}:
            return call("loop", name, "--from", "0", *body(file, operation))
        case {"try": first, "finally": second}:
            try:
                perform_all(file, first)
            except (subprocess.CalledProcessError, SystemExit):
                pass
            perform_all(file, second)
        case {"overlap": [first, second]}:
            # The first step's body lasts until the second call has halted the attempt.
            words = ["dtask", "flow", "step", first["step"], *body(file, {**first, "hold": True})]
            with subprocess.Popen(words, stdout=subprocess.DEVNULL):
                while not os.path.exists(f"{file}.held"):
                    time.sleep(0.02)
                perform(file, second)
        case {"raise": message}:
            sys.exit(message)
        case _:
            raise ValueError(f"unknown operation: {operation}")
    return None


def perform_all(file: str, operations: list[Operation]) -> list[Any]:
    return [perform(file, operation) for operation in operations]


def run_step(file: str, step: Operation) -> Any:
    if "inner" in step:
        perform(file, step["inner"])
    with open(file, "a") as trace:
        print(step["step"], file=trace)
    if step.get("hold"):
        open(f"{file}.held", "w").close()
        time.sleep(60)
    if "fail" in step:
        sys.exit("declined")
    if step.get("key"):
        return os.environ["DTASK_IDEMPOTENCY_KEY"]
    return "x" * step["bytes"] if "bytes" in step else step.get("value")


def run_iteration(file: str, loop: Operation) -> int:
    perform_all(file, loop["body"])
    state = int(os.environ["DTASK_STATE"]) + 1
    if state == loop["times"]:
        call("done")
    return state


def main() -> Any:
    if len(sys.argv) == 1:
        payload = json.load(sys.stdin)
        return perform_all(payload["file"], payload["program"])
    file, operation = sys.argv[1], json.loads(sys.argv[2])
    return run_step(file, operation) if "step" in operation else run_iteration(file, operation)


if __name__ == "__main__":
    try:
        json.dump(main(), sys.stdout)
    except subprocess.CalledProcessError as uncaught:
        sys.exit(uncaught.returncode)
