"""DTask's Python task and client. `compare.py` starts the worker with `python -m dtask`."""

import workload

import dtask

app = dtask.App()


@app.task()
def echo(number: int) -> int:
    return number


if __name__ == "__main__":
    workload.run(
        echo.submit,
        lambda numbers: app.client.submit_many(map(echo.call, numbers)),
        lambda task: task.result(timeout=60),
    )
