"""The comparison with the releases notices each kind of break."""

import runpy
import shutil
from pathlib import Path

SDK = Path(__file__).resolve().parents[1]
# The file, the text to replace, its replacement and the report.
BREAKS = [
    ("__init__.py", '"Busy", ', "", "dtask.Busy: Public object was removed"),
    ("words.py", 'note: str = ""', 'reason: str = ""', "dtask.AsyncClient.pause(note): Parameter was removed"),
    ("words.py", "async def output", "def output", "dtask.AsyncClient.output: Function changed"),
    ("client.py", "    resume = ", "    unpause = ", "dtask.Client.resume: Public object was removed"),
    ("task_fields.py", "    jitter: Duration", "", "option_keys.ScheduleOptions.jitter: Public object was removed"),
    ("errors.py", "TaskCancelled(TaskFailed)", "TaskCancelled(Conflict)", "dtask.TaskCancelled: Base class"),
    ("model.py", "    paused: bool\n", "", "dtask.Task.paused: Public object was removed"),
    (
        "django/__init__.py",
        "using: str | None = None",
        "using: str",
        "dtask_django.submit_on_commit(using): Parameter is now",
    ),
]


def test_deliberate_breaks_are_reported(tmp_path: Path) -> None:
    package = shutil.copytree(SDK / "src/dtask", tmp_path / "dtask")
    for name, old, new, _ in BREAKS:
        (package / name).write_text((package / name).read_text().replace(old, new))
    api = runpy.run_path(str(SDK / "public_api.py"))
    found = "\n".join(api["breaks"]((SDK / "releases/dc315614.txt").read_text(), api["describe"](tmp_path)))
    assert [report for *_, report in BREAKS if report not in found] == [], found
