"""What the tasks of celery_behavior.py do, in either system."""

import os
import signal
import time


def trace(event: str) -> None:
    with open(os.environ["TRACE"], "a") as file:
        file.write(f"{time.time()} {event}\n")


def act(action: str) -> str:
    trace(action)
    match action.split()[0]:
        case "ConnectionError":
            raise ConnectionError
        case "KeyError":
            raise KeyError
        case "crash":
            os.kill(os.getpid(), signal.SIGKILL)
        case "hang":
            time.sleep(3_600)
        case "slow":
            time.sleep(2)
    return "done"
