"""The task type `flow` as a durable script, which makes its calls with `dtask flow`.

Without arguments, it performs the payload on stdin. It runs itself for the body of each step and loop.
"""

import json
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

Operation = dict[str, Any]
TIMED_OUT = 7


def output(*words: str, stdin: str = "") -> str:
    """Raises CalledProcessError if `dtask flow` fails."""
    return subprocess.run(["dtask", "flow", *words], input=stdin, stdout=subprocess.PIPE, text=True, check=True).stdout


def call(*words: str) -> Any:
    return json.loads(output(*words) or "null")


def child(task: Operation) -> list[str]:
    queue = ["--queue", task["queue"]] if "queue" in task else []
    return ["--type", task["type"], "--payload", json.dumps(task["payload"]), *queue]


def perform_map(operation: Operation) -> list[Any]:
    pad = {"pad": "x" * operation["bytes"]} if "bytes" in operation else {}
    items = [json.dumps({"item": index + operation.get("offset", 0), **pad}) for index in range(operation["count"])]
    results = output("map", operation["map"], "--type", operation["type"], stdin="\n".join(items))
    return [json.loads(line) for line in results.splitlines()]


def perform_first(operation: Operation) -> list[Any]:
    words = [f"--event={key}" for key in operation["events"]]
    words += ["--timeout", f"{operation['ms']}ms"] if "ms" in operation else []
    for key, task in operation["tasks"].items():
        words += [key, *child(task), ";"]
    key, value = output("first", operation["first"], *words).split("\n", 1)
    return [key, json.loads(value)]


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
        case {"call": name, "task": task}:
            return call("call", name, *child(task))
        case {"undo": name, "task": task}:
            return call("undo", name, *child(task))
        case {"start": name, "task": task}:
            # The handle is in a file, because the body of a loop is another process.
            Path(f"{file}.{name}.handle").write_text(output("start", name, *child(task)).strip())
        case {"join": name}:
            return call("join", Path(f"{file}.{name}.handle").read_text())
        case {"map": _}:
            return perform_map(operation)
        case {"first": _}:
            return perform_first(operation)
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
