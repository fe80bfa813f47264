"""Fails if the public API has a break since the previous release that releases/breaks.toml does not list.

    python public_api.py                    compares src/ with releases/api.txt
    python public_api.py --record COMMIT    replaces releases/api.txt with that commit's API

The release is recorded as Python stubs, so that the comparison also works in a shallow clone.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import griffe
import tomli

HERE = Path(__file__).resolve().parent
BASELINE, INTENDED = HERE / "releases/api.txt", HERE / "releases/breaks.toml"
CHANGELOG = HERE.parents[1] / "CHANGELOG.md"
MODULES = (
    "dtask",
    "dtask.blobs",
    "dtask.django",
    "dtask.opentelemetry",
    "dtask.outbox",
    "dtask.testing",
    "dtask.testing.fixtures",
)
# Programs use their keys as keyword arguments.
OPTIONS = ("StepOptions", "Options", "ScheduleOptions")


def describe(source: Path) -> str:
    """Returns the public API as stubs. A class stands for each module, and inherited members are written out."""
    modules = griffe.load("dtask", search_paths=[source], allow_inspection=False).modules_collection
    sections = {"option_keys": {name: modules["dtask.spec"][name] for name in OPTIONS}}
    for path in MODULES:
        members = modules[path].members
        own = [name for name, it in members.items() if not it.is_alias and not name.startswith("_")]
        sections[path.replace(".", "_")] = {name: members[name] for name in modules[path].exports or own}
    return "".join(f"{line}\n" for name, members in sections.items() for line in _class(name, members))


def _class(header: str, members: dict[str, Any]) -> Iterator[str]:
    yield f"class {header}:"
    lines = [line for name, member in sorted(members.items()) for line in _stub(name, member)]
    yield from (f"    {line}" for line in lines or ["..."])


def _stub(name: str, member: Any) -> Iterator[str]:
    if member.is_class:
        bases = {str(base).partition("[")[0] for it in (member, *member.mro()) for base in it.bases}
        # Programs depend on the bases of exceptions, and on those that they can import.
        kept = sorted(bases & {"Exception", "BaseException", *member.package.exports})
        public = {name: it for name, it in member.all_members.items() if _is_public(name)}
        yield from _class(f"{name}({', '.join(kept)})" if kept else name, public)
    elif member.is_function:
        keyword = "async def" if "async" in member.labels else "def"
        yield f"{keyword} {name}({', '.join(_parameters(member))}): ..."
    else:
        yield f"{name} = ..."


def _is_public(name: str) -> bool:
    return not name.startswith("_") or (name.endswith("__") and name not in ("__slots__", "__post_init__"))


def _parameters(function: Any) -> Iterator[str]:
    kinds, previous = griffe.ParameterKind, None
    for it in function.parameters:
        if it.kind is kinds.keyword_only and not _is_public(it.name):
            continue
        if previous is kinds.positional_only and it.kind is not previous:
            yield "/"
        if it.kind is kinds.keyword_only and previous not in (kinds.keyword_only, kinds.var_positional):
            yield "*"
        stars = {kinds.var_positional: "*", kinds.var_keyword: "**"}.get(it.kind, "")
        yield f"{stars}{it.name}" if stars or it.default is None else f"{it.name}={it.default}"
        previous = it.kind
    if previous is kinds.positional_only:
        yield "/"


def breaks(released: str, current: str) -> list[str]:
    """Compares two results of `describe`."""
    old, new = (griffe.visit("api", Path("api.py"), stubs) for stubs in (released, current))
    found = []
    for it in griffe.find_breaking_changes(old, new):
        parameter = next((value for value in (it.old_value, it.new_value) if isinstance(value, griffe.Parameter)), None)
        found.append(f"{it.obj.path}{f'({parameter.name})' if parameter else ''}: {it.kind.value}")
    return [line.removeprefix("api.") for line in (*found, *_other_breaks(old, new))]


def _other_breaks(old: Any, new: Any) -> Iterator[str]:
    """Finds the changes that griffe allows."""
    if ("async" in old.labels) != ("async" in new.labels):
        yield f"{old.path}: Function changed between regular and async"
    if old.is_class and new.is_class and not set(map(str, old.bases)) <= set(map(str, new.bases)):
        yield f"{old.path}: Base class was replaced"
    for name in old.members.keys() & new.members.keys():
        yield from _other_breaks(old.members[name], new.members[name])


def problems(found: list[str], intended: Mapping[str, str], changelog: str) -> Iterator[str]:
    """`intended` has the text of the changelog for each break. The changelog may wrap that text anywhere."""
    yield from (f"{it}; undo that, or list it in {INTENDED.name}" for it in found if it not in intended)
    for it, cited in intended.items():
        if it not in found:
            yield f"{INTENDED.name} lists `{it}`, which is not a break; remove it"
        elif not cited.strip() or " ".join(cited.split()) not in " ".join(changelog.split()):
            yield f"{INTENDED.name} cites {cited!r} for `{it}`, but {CHANGELOG.name} does not contain that text"


def record(commit: str) -> None:
    archive = subprocess.check_output(["git", "archive", commit, "src"], cwd=HERE)
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
        stubs = describe(Path(folder) / "src")
    header = f"# Generated by `python public_api.py --record {commit}`. Do not edit.\n"
    BASELINE.write_text(header + stubs)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--record", metavar="COMMIT")
    if commit := parser.parse_args().record:
        record(commit)
        return 0
    found, intended = breaks(BASELINE.read_text(), describe(HERE / "src")), tomli.loads(INTENDED.read_text("utf-8"))
    wrong = list(problems(found, intended, CHANGELOG.read_text("utf-8")))
    print(*wrong, f"breaks since the previous release: {len(found)}, problems: {len(wrong)}", sep="\n")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
