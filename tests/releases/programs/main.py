"""Runs the SDK tests and README examples of the releases against the current SDKs and server."""

import argparse
import re
import shutil
import subprocess
from concurrent.futures import Executor, ThreadPoolExecutor
from pathlib import Path

from commands import HERE, OUT, ROOT, SERVER, isolated, set_up
from differences import Difference, read_differences
from python_suite import PythonSuite
from readme_suite import ReadmeSuite
from rust_suite import RustSuite
from suite import Results, Suite
from typescript_suite import TypeScriptSuite

SUITES: dict[str, type[Suite]] = {
    "readme": ReadmeSuite,
    "python": PythonSuite,
    "typescript": TypeScriptSuite,
    "rust": RustSuite,
}


def read_releases() -> dict[str, list[str]]:
    """The names of each release's suites."""
    table = re.search(r"const RELEASES: [^=]*; (\d+)\] =(.*?);", (ROOT / "xtask/src/compat.rs").read_text(), re.S)
    rows = re.findall(r'"([0-9a-f]+)", (true|false)', table[2]) if table else []
    if not table or len(rows) != int(table[1]):
        raise SystemExit(f"cannot read RELEASES in xtask/src/compat.rs; update the pattern in {__file__}")
    return {commit: list(SUITES) if has_sdks == "true" else ["readme"] for commit, has_sdks in rows}


class Check:
    """Runs one suite of one release, and verifies that each of its differences is needed."""

    def __init__(self, release: str, name: str, differences: list[Difference]) -> None:
        self.release = release
        self.name = name
        self.folder = OUT / release / name
        self.differences = [
            it for it in differences if release in it.releases and it.file.startswith(SUITES[name].source)
        ]
        self.problems: list[str] = []

    def __str__(self) -> str:
        return f"{self.release} {self.name}"

    def run(self, pool: Executor, only: list[str]) -> None:
        shutil.rmtree(self.folder, ignore_errors=True)
        suite, log = self._export("tree", self.differences), self.folder / "prepare.log"
        if not suite.prepare(log):
            return self._report(["the programs do not compile"], log)
        parts = [part for part in suite.parts() if not only or any(text in part for text in only)]
        if not parts:
            self.problems.append(f"{self}: no test ran")
        results = list(pool.map(lambda part: self._run_part(suite, part), parts))
        edits = [it for it in self.differences if it.replace and (not only or suite.part_of(it) in parts)]
        list(pool.map(self._verify_needed, edits))
        print(
            f"{self}: {sum(len(it.passed) for it in results)} passed, {sum(len(it.failed) for it in results)} failed, "
            f"{sum(len(it.skipped) for it in results)} skipped, {len(self.differences)} listed differences"
        )
        for difference in edits:
            if difference.kind == "conflict":
                print(f"  known break: {' '.join(difference.reason.split())}")

    def _export(self, name: str, differences: list[Difference]) -> Suite:
        tree, suite = self.folder / name, SUITES[self.name]
        tree.mkdir(parents=True)
        archive = set_up("git", "archive", self.release, *suite.exported)
        subprocess.run(["tar", "-xf", "-"], cwd=tree, input=archive, check=True)
        for difference in differences:
            difference.apply(tree)
        return suite(tree)

    def _run_part(self, suite: Suite, part: str) -> Results:
        log = self.folder / f"{part}.log"
        results = suite.run(part, log)
        if results.failed or not results.passed:
            self._report([f"{part}: {name}" for name in results.failed or ["no test ran"]], log)
        return results

    def _verify_needed(self, difference: Difference) -> None:
        """Requires the difference's test to fail when all other differences are applied."""
        name = f"without-{self.differences.index(difference)}"
        suite = self._export(name, [it for it in self.differences if it is not difference])
        log = self.folder / f"{name}.log"
        if suite.prepare(log):
            results = suite.run(suite.part_of(difference), log, difference.test)
            if not any(difference.test in test for test in results.failed):
                self._report([f"{difference} does not fail without its difference; remove the stale entry"], log)
        shutil.rmtree(suite.tree)

    def _report(self, problems: list[str], log: Path) -> None:
        print("\n".join([f"--- the end of {log}", *log.read_text(errors="replace").splitlines()[-40:]]))
        self.problems += [f"{self}: {problem}" for problem in problems]


def check_prerequisites() -> None:
    if not SERVER.is_file():
        raise SystemExit(f"{SERVER} does not exist; run `cargo build` or set DTASK_BIN")
    log = OUT / "version.log"
    log.write_text("")
    if not isolated(["dtask", "--version"], OUT, log):
        raise SystemExit(f"{log.read_text()}cannot run {SERVER} in a namespace; see {HERE / 'README.md'}")


def main() -> None:
    releases = read_releases()
    parser = argparse.ArgumentParser(prog="run", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="RELEASE|SUITE", help=", ".join([*releases, *SUITES]))
    parser.add_argument("--only", action="append", default=[], metavar="TEXT", help="select test files by name")
    parser.add_argument("--jobs", type=int, default=3, metavar="N", help="run N test files at a time (default: 3)")
    arguments = parser.parse_intermixed_args()
    names = set(arguments.names)
    if unknown := names - {*releases, *SUITES}:
        parser.error(f"unknown name {min(unknown)}; use one of {', '.join([*releases, *SUITES])}")

    differences = read_differences(HERE / "differences.toml", list(releases))
    checks = [Check(release, name, differences) for release, suites in releases.items() for name in suites]
    for difference in differences:
        if {it.release for it in checks if difference in it.differences} != set(difference.releases):
            raise SystemExit(f"no suite uses the difference for {difference} in one of its releases; correct it")
    checks = [it for it in checks if it.release in (names & {*releases} or releases)]
    checks = [it for it in checks if it.name in (names & {*SUITES} or SUITES)]
    if not checks:
        parser.error("the selected releases have none of the selected suites")

    check_prerequisites()
    for name in dict.fromkeys(it.name for it in checks):
        SUITES[name].install()
    with ThreadPoolExecutor(arguments.jobs) as pool:
        for check in checks:
            check.run(pool, arguments.only)
    if problems := [problem for check in checks for problem in check.problems]:
        raise SystemExit("\n".join(f"FAILED {problem}" for problem in problems))


if __name__ == "__main__":
    main()
