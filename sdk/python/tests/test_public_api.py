"""The comparison with the previous release notices each kind of break, and accepts only those in the changelog."""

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
    found = "\n".join(api["breaks"]((SDK / "releases/api.txt").read_text(), api["describe"](tmp_path)))
    assert [report for *_, report in BREAKS if report not in found] == [], found


def test_break_must_be_listed_with_text_from_the_changelog() -> None:
    problems = runpy.run_path(str(SDK / "public_api.py"))["problems"]
    changelog, removed = "- Python has no\n  `Busy`.", "dtask.Busy: Public object was removed"
    assert list(problems([removed], {removed: "has no `Busy`"}, changelog)) == []
    for found, intended, expected in [
        ([removed], {}, "undo that, or list it"),
        ([removed], {removed: "has no `Idle`"}, "does not contain that text"),
        ([removed], {removed: " "}, "does not contain that text"),
        ([], {removed: "has no `Busy`"}, "is not a break"),
    ]:
        [problem] = problems(found, intended, changelog)
        assert expected in problem
