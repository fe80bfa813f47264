"""Every example of the README and of docs/python runs, and prints what it says."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from dtask.testing import Scheduler

README = (Path(__file__).resolve().parents[1] / "README.md").read_text()
TOPICS = [it.read_text() for it in sorted(Path(__file__).resolve().parents[3].glob("docs/python/*.md"))]
assert TOPICS, "docs/python has no pages"
BLOCKS = re.findall(r"```python\n(.*?)```", "".join([README, *TOPICS]), re.S)
FILES = {match[1]: block for block in BLOCKS if (match := re.match(r"# (\w+\.py)\n", block))}
SCRIPTS = [block for block in BLOCKS if block not in FILES.values()]


@pytest.fixture(scope="module")
def folder(dtask_scheduler: Scheduler, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The files of the README, and a worker for them, started as it says."""
    folder = tmp_path_factory.mktemp("readme")
    for name, text in FILES.items():
        (folder / name).write_text(text)
    assert "$ python -m dtask work shop:app\n" in README
    worker = subprocess.Popen([sys.executable, "-m", "dtask", "work", "shop:app"], cwd=folder)
    yield folder
    worker.terminate()
    assert worker.wait(20) == 0


def run(folder: Path, *arguments: str) -> str:
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(folder), os.environ.get("PYTHONPATH", "")])}
    ended = subprocess.run(
        [sys.executable, *arguments], cwd=folder, env=environment, text=True, capture_output=True, timeout=60
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


@pytest.mark.parametrize("script", SCRIPTS, ids=range(len(SCRIPTS)))
def test_example_prints_what_it_says(folder: Path, script: str) -> None:
    said = re.findall(r"^ *print\(.*\) +# (.*)$", script, re.M)
    assert run(folder, "-c", script).splitlines() == said and said


def test_example_of_a_test_passes(folder: Path) -> None:
    assert "4 passed" in run(folder, "-m", "pytest", "-q", "test_shop.py")


def test_example_of_a_handler_runs(folder: Path) -> None:
    script = "from dtask.testing import run; import mail; print(run(mail.confirm, {'order': mail.Order(1, 'a')}).error)"
    assert run(folder, "-c", script) == "invalid address: a\n"
