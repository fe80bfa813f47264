"""Reads differences.toml, and applies its entries to the files of a release."""

from dataclasses import dataclass
from pathlib import Path

import tomli

KINDS = ("wording", "private", "correction", "addition", "conflict", "repository")


@dataclass(frozen=True)
class Difference:
    """One entry of differences.toml. README.md describes the fields."""

    releases: list[str]
    kind: str
    reason: str
    file: str
    part: str = ""
    test: str = ""
    replace: list[list[str]] | None = None
    opposite: str = ""

    def __str__(self) -> str:
        return f"{self.file} ({self.test})" if self.test else self.file

    def validate(self, known_releases: list[str]) -> None:
        edits_a_test = self.kind != "repository"
        newest = max((known_releases.index(it) for it in self.releases if it in known_releases), default=0)
        later = known_releases[newest + 1 :]
        rules = {
            f"set `releases` to some of {known_releases}": self.releases and {*self.releases} <= {*known_releases},
            f"set `kind` to one of {KINDS}": self.kind in KINDS,
            "give a `reason`": self.reason.strip(),
            "set `test` and `replace`, except for the kind `repository`": (
                bool(self.test) == bool(self.replace) == edits_a_test
            ),
            "set `opposite` for the kind `conflict` only": bool(self.opposite) == (self.kind == "conflict"),
            "start `opposite` with a later release": not self.opposite or self.opposite.split()[0] in later,
        }
        for advice, holds in rules.items():
            if not holds:
                raise SystemExit(f"the difference for {self} is invalid; {advice}")

    def apply(self, tree: Path) -> None:
        """Edits the file in `tree`, a copy of a release."""
        path = tree / self.file
        if not path.is_file():
            raise SystemExit(f"the difference for {self} is stale: {path} does not exist; correct or remove it")
        text = path.read_text()
        for old, new in self.replace or []:
            if (count := text.count(old)) != 1:
                raise SystemExit(f"{path} contains {old!r} {count} times; make the difference match exactly once")
            text = text.replace(old, new)
        # An empty file, unlike a deleted one, still satisfies a Rust `mod` line.
        path.write_text(text if self.replace else "")


def read_differences(path: Path, known_releases: list[str]) -> list[Difference]:
    differences = [Difference(**entry) for entry in tomli.loads(path.read_text())["difference"]]
    for difference in differences:
        difference.validate(known_releases)
    return differences
