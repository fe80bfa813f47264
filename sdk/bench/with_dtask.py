"""DTask's Python task and client. `compare.py` starts the worker with `python -m dtask`."""

import sys

import workload

import dtask

app = dtask.App()


@app.task()
def echo(number: int) -> int:
    return number


if __name__ == "__main__":
    workload.run(int(sys.argv[1]), echo.submit, lambda task: task.result(timeout=60))
