"""The task type `flow` as a durable script, which makes its calls with `dtask flow`.

Without arguments, it performs the payload on stdin. It runs itself for the body of each step and loop,
and passes the operation in the environment, which `--input` leaves out of the comparison.
"""

import binascii
import json
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

Operation = dict[str, Any]
TIMED_OUT = 7


def output(*words: str, stdin: str | None = None) -> str:
    """Raises CalledProcessError if `dtask flow` fails."""
    command, source = ["dtask", "flow", *words], subprocess.DEVNULL if stdin is None else None
    return subprocess.run(command, stdin=source, input=stdin, stdout=subprocess.PIPE, text=True, check=True).stdout


def call(*words: str) -> Any:
    return json.loads(output(*words) or "null")


def is_true(*words: str) -> bool:
    return subprocess.run(["dtask", "flow", *words], check=False).returncode == 0


def child(task: Operation) -> list[str]:
    queue = ["--queue", task["queue"]] if "queue" in task else []
    return ["--type", task["type"], "--payload", json.dumps(task["payload"]), *queue]


def opt_out(operation: Operation) -> list[str]:
    return ["--any-input"] if operation.get("any_input") else []


def compared(operation: Operation, value: Any) -> list[str]:
    return opt_out(operation) or [f"--input={json.dumps(value)}"]


def step_options(step: Operation) -> list[str]:
    words = compared(step, step.get("input"))
    words += [f"--timeout={step['timeout_ms']}ms"] if "timeout_ms" in step else []
    if step.get("fail") == "permanent":
        words.append("--record-failure")
    elif "retries" in step:
        words.append(f"--retries={step['retries']}")
        words += [f"--retry-delay={step['retry_delay_ms']}ms"] if "retry_delay_ms" in step else []
    return words


def handle(file: str, name: str) -> Path:
    """A handle is in a file, because the body of a loop is another process."""
    return Path(f"{file}.{binascii.crc32(name.encode())}.handle")


def perform_map(operation: Operation) -> list[Any]:
    pad = {"pad": "x" * operation["bytes"]} if "bytes" in operation else {}
    items = [json.dumps({"item": index + operation.get("offset", 0), **pad}) for index in range(operation["count"])]
    results = output("map", operation["map"], "--type", operation["type"], stdin="\n".join(items))
    return [json.loads(line) for line in results.splitlines()]


def perform_first(operation: Operation) -> list[Any]:
    words = opt_out(operation) + [f"--event={key}" for key in operation["events"]]
    words += ["--timeout", f"{operation['ms']}ms"] if "ms" in operation else []
    for key, task in operation["tasks"].items():
        words += [key, *child(task), ";"]
    key, value = output("first", operation["first"], *words).split("\n", 1)
    return [key, json.loads(value)]


def body(file: str, operation: Operation) -> list[str]:
    os.environ["FLOW_BODY"] = json.dumps([file, operation])
    return ["--", sys.executable, "-S", "-E", __file__, "body"]


def perform(file: str, operation: Operation) -> Any:
    try:
        return perform_uncaught(file, operation)
    except subprocess.CalledProcessError as error:
        if "id" in operation:
            return None
        if not operation.get("catch"):
            raise
        return "timed out" if error.returncode == TIMED_OUT else "caught"


def perform_uncaught(file: str, operation: Operation) -> Any:
    match operation:
        case {"step": name}:
            return call("step", name, *step_options(operation), *body(file, operation))
        case {"sleep": name, "ms": ms}:
            return call("sleep", name, f"{ms}ms")
        case {"event": name, "ms": ms}:
            return call("event", name, "--timeout", f"{ms}ms")
        case {"event": name}:
            return call("event", name)
        case {"changed": name}:
            is_new = is_true("changed", name)
            perform_all(file, operation.get("then" if is_new else "else", []))
            return is_new
        case {"replaying": _}:
            return is_true("replaying")
        case {"has_earlier_hash": _}:
            return False
        case {"now": _}:
            return call("step", "now", "--any-input", "--", "printf", str(time.time_ns() // 1_000_000))
        case {"uuid": _}:
            program = "import json, uuid; print(json.dumps(str(uuid.uuid4())), end='')"
            return call("step", "uuid", "--any-input", "--", sys.executable, "-S", "-E", "-c", program)
        case {"release": name}:
            return call("release", name)
        case {"id": name}:
            return output("id", handle(file, name).read_text()).strip()
        case {"loop": name}:
            state = operation.get("from", 0)
            return call("loop", name, f"--from={state}", *compared(operation, state), *body(file, operation))
        case {"call": name, "task": task}:
            return call("call", name, *opt_out(operation), *child(task))
        case {"undo": name, "task": task}:
            return call("undo", name, *opt_out(operation), *child(task))
        case {"start": name, "task": task}:
            handle(file, name).write_text(output("start", name, *opt_out(operation), *child(task)).rstrip("\n"))
        case {"join": name}:
            return call("join", handle(file, name).read_text())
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
            words = ["dtask", "flow", "step", first["step"], *step_options(first), *body(file, {**first, "hold": True})]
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
    time.sleep(step.get("wait_ms", 0) / 1000)
    if "fail" in step or 0 < Path(file).read_text().split("\n").count(step["step"]) <= step.get("fail_times", 0):
        if "fail_delay_ms" in step:
            with open(os.environ["DTASK_TASK_REPORT"], "a") as report:
                print(json.dumps({"retry_after": f"{step['fail_delay_ms']}ms"}), file=report)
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
    file, operation = json.loads(os.environ["FLOW_BODY"])
    return run_step(file, operation) if "step" in operation else run_iteration(file, operation)


if __name__ == "__main__":
    try:
        json.dump(main(), sys.stdout)
    except subprocess.CalledProcessError as uncaught:
        sys.exit(uncaught.returncode)
