"""The interface of a suite: the programs of one release in one language."""

from abc import ABC, abstractmethod
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar
from xml.etree import ElementTree

from commands import TIME_LIMIT
from differences import Difference


@dataclass
class Results:
    """The names of tests, by outcome."""

    passed: list[str] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)

    @staticmethod
    def single(name: str, succeeded: bool) -> "Results":
        return Results(passed=[name]) if succeeded else Results(failed=[name])

    @staticmethod
    def from_junit(report: Path, subject: str) -> "Results":
        try:
            cases = ElementTree.parse(report).iter("testcase")
        except (OSError, ElementTree.ParseError):
            return Results(failed=[f"{subject} did not finish"])
        results = Results()
        for case in cases:
            name, tags = case.attrib["name"], {child.tag for child in case}
            if tags & {"failure", "error"}:
                results.failed.append(name)
            elif "skipped" in tags:
                results.skipped.append(name)
            else:
                results.passed.append(name)
        return results

    def with_exit(self, succeeded: bool) -> "Results":
        """Adds a failure if the test runner failed without naming a test."""
        if not succeeded and not self.failed:
            self.failed.append("the test runner failed")
        return self


class Suite(ABC):
    """A suite consists of parts, such as test files, that can run at the same time."""

    source: ClassVar[str]
    """The path in the repository that holds the programs."""
    exported: ClassVar[tuple[str, ...]]
    """The paths to take from the release. They never include an SDK's own code."""

    def __init__(self, tree: Path) -> None:
        self.tree = tree
        self.folder = tree / self.source

    @staticmethod
    @abstractmethod
    def install() -> None:
        """Builds the current SDK."""

    def prepare(self, log: Path) -> bool:
        """Compiles the code that all parts share, and returns whether that succeeded."""
        return True

    @abstractmethod
    def parts(self) -> list[str]:
        """The names of the parts."""

    def part_of(self, difference: Difference) -> str:
        """The part that runs a difference's test."""
        return difference.part or Path(difference.file).name

    @abstractmethod
    def run(self, part: str, log: Path, test: str = "") -> Results:
        """Runs the tests of a part whose names contain `test`."""


def time_limit(test: str) -> int:
    """The seconds that a run may take. A single test is run to see it fail, which some tests do by hanging."""
    return 60 if test else TIME_LIMIT


def nonempty_files(folder: Path, *patterns: str) -> list[str]:
    """The names of the matching files, without those that a difference has emptied."""
    return sorted(path.name for pattern in patterns for path in folder.glob(pattern) if path.stat().st_size)
