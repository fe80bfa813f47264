"""The task types of the suite as a command: `handler.py TYPE`, payload on stdin, result on stdout."""

import json
import os
import signal
import sys
import time


def asked(*_: object) -> None:
    os.write(trace, b"c")
    sys.exit(143)


def read(variable: str) -> object:
    with open(os.environ[variable]) as file:
        return json.loads(file.read() or "null")


def report(**line: object) -> None:
    with open(os.environ["DTASK_TASK_REPORT"], "a") as file:
        print(json.dumps(line), file=file)


kind, payload = sys.argv[1], json.load(sys.stdin)
if kind == "echo":
    print(json.dumps(payload))
elif kind == "fail":
    sys.exit(payload["error"])
elif kind == "given":
    statuses = {name: it["status"] for name, it in (read("DTASK_TASK_UPSTREAMS") or {}).items()}
    step = os.environ.get("DTASK_TASK_STEP", "")
    print(json.dumps({"step": step, "saved": read("DTASK_TASK_SAVED"), "upstreams": statuses}))
elif kind == "tell":
    report(progress=payload["progress"], note=payload["note"])
    for value in payload["saves"]:
        report(save=value)
        time.sleep(payload["seconds"])
    report(again_after=f"{payload['again_ms']}ms")
    sys.exit(75)
elif kind == "advance":
    for step in payload["steps"]:
        report(**step)
        time.sleep(payload["seconds"])
    time.sleep(payload["wait"])
    print("null")
    sys.exit(1 if payload["fail"] else 0)
elif kind == "retry":
    report(retry_after=f"{payload['delay_ms']}ms")
    sys.exit(1)
elif kind == "throw":
    os.kill(os.getpid(), (signal.SIGKILL, signal.SIGTERM, signal.SIGHUP)[payload["index"] % 3])
elif kind == "spawn":
    import subprocess

    child = subprocess.Popen(["sleep", "60"])
    child.terminate()
    print(json.dumps(child.wait() == -signal.SIGTERM))
elif kind == "print":
    for line in payload["lines"]:
        print(line, file=sys.stderr, flush=True)
    time.sleep(payload["seconds"])
    print("null")
else:
    trace = os.open(payload["file"], os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    signal.signal(signal.SIGTERM, signal.SIG_IGN if kind == "stubborn" else asked)
    os.write(trace, b"s")
    end = time.monotonic() + payload["seconds"]
    while time.monotonic() < end:
        os.write(trace, b".")
        time.sleep(0.05)
    print('"slept"')
