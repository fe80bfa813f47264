"""Runs the documented examples of the previous release against the current SDKs and server."""

import argparse
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import tomli
from commands import HERE, OUT, ROOT, SERVER, isolated, set_up
from documented import EXPORTED, parts


@dataclass(frozen=True)
class Break:
    """An entry of breaks.toml: the edit with which the examples of a part follow the changelog."""

    changelog: str
    part: str
    file: str
    old: str
    new: str

    def apply(self, tree: Path) -> None:
        text = (tree / self.file).read_text()
        if (count := text.count(self.old)) != 1:
            raise SystemExit(f"{self.file} contains {self.old!r} {count} times; make the break match exactly once")
        (tree / self.file).write_text(text.replace(self.old, self.new))


def read_breaks(names: list[str]) -> list[Break]:
    breaks = [Break(**entry) for entry in tomli.loads((HERE / "breaks.toml").read_text()).get("break", [])]
    changelog = " ".join((ROOT / "CHANGELOG.md").read_text().split())
    for entry in breaks:
        cited = " ".join(entry.changelog.split())
        if not cited or cited not in changelog:
            raise SystemExit(f"CHANGELOG.md does not contain {cited!r}; cite the entry for the break of {entry.file}")
        if entry.part not in names:
            raise SystemExit(f"the break of {entry.file} names the unknown part {entry.part!r}")
    return breaks


def export(breaks: list[Break]) -> Path:
    """Makes a new copy of the previous release's docs, with the edits of `breaks`."""
    previous = re.search(r'const PREVIOUS: &str = "(\w+)"', (ROOT / "xtask/src/compat.rs").read_text())
    if not previous:
        raise SystemExit(f"cannot read PREVIOUS in xtask/src/compat.rs; update the pattern in {__file__}")
    tree = OUT / "tree"
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir(parents=True)
    subprocess.run(["tar", "-xf", "-"], cwd=tree, input=set_up("git", "archive", previous[1], *EXPORTED), check=True)
    for entry in breaks:
        entry.apply(tree)
    return tree


def passes(name: str, breaks: list[Break], log: Path) -> bool:
    log.write_text("")
    tree = export(breaks)
    return parts(tree)[name](tree, log)


def check(name: str, breaks: list[Break]) -> bool:
    """Runs a part, which must pass with all of its breaks, and fail without any one of them."""
    log = OUT / f"{name.replace('/', '-')}.log"
    if not passes(name, breaks, log):
        print(f"{name}: FAILED", *log.read_text(errors="replace").splitlines()[-40:], sep="\n  ")
        return False
    for entry in breaks:
        if passes(name, [it for it in breaks if it is not entry], OUT / "stale.log"):
            print(f"{name}: FAILED, because it passes without the break of {entry.old!r}; remove that entry")
            return False
    print(f"{name}: passed")
    return True


def prepare(names: list[str]) -> None:
    """Checks the server, and installs the current SDKs."""
    if not SERVER.is_file():
        raise SystemExit(f"{SERVER} does not exist; run `cargo build` or set DTASK_BIN")
    log = OUT / "version.log"
    log.write_text("")
    if not isolated(["dtask", "--version"], OUT, log):
        raise SystemExit(f"{log.read_text()}cannot run {SERVER} in a namespace; see {HERE.parent / 'README.md'}")
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    set_up(*pip, "install", "--no-deps", "--no-build-isolation", "--force-reinstall", ROOT / "sdk/python")
    if "typescript" in names:
        set_up(ROOT / "sdk/typescript/check", "true")


def main() -> None:
    known = list(parts(export([])))
    parser = argparse.ArgumentParser(prog="run", description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=", ".join(known))
    names = parser.parse_args().parts or known
    if unknown := set(names) - set(known):
        parser.error(f"unknown part {min(unknown)}; use one of {', '.join(known)}")
    breaks = read_breaks(known)
    prepare(names)
    if failed := [name for name in names if not check(name, [it for it in breaks if it.part == name])]:
        raise SystemExit(f"these parts failed: {' '.join(failed)}")


if __name__ == "__main__":
    main()
