"""A release's Python tests, one of which runs the examples of the SDK's README."""

import functools
import sys
from pathlib import Path

from commands import ROOT, isolated, set_up
from suite import Results, Suite, nonempty_files, time_limit


@functools.cache
def install_python_sdk() -> None:
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    set_up(*pip, "install", "--no-deps", "--no-build-isolation", "--force-reinstall", ROOT / "sdk/python")


class PythonSuite(Suite):
    source = "sdk/python"
    exported = (f"{source}/tests", f"{source}/README.md", f"{source}/pyproject.toml", "sdk/conformance", "proto")

    @staticmethod
    def install() -> None:
        install_python_sdk()

    def parts(self) -> list[str]:
        return nonempty_files(self.folder, "tests/test_*.py")

    def run(self, part: str, log: Path, test: str = "") -> Results:
        report = log.with_suffix(".xml")
        pytest = ["python", "-m", "pytest", "-p", "no:cacheprovider", "--tb=short", f"--junitxml={report}"]
        succeeded = isolated([*pytest, f"tests/{part}", "-k", test], self.folder, log, seconds=time_limit(test))
        return Results.from_junit(report, test or part).with_exit(succeeded)
