"""A release's Rust tests, examples and README code, each compiled as a crate that depends on the current SDK.

The suite calls `rustc` with the libraries that Cargo has built for the workspace. A separate Cargo package would
resolve other features, and would compile the server in the SDK's test kit again.
"""

import functools
import json
import os
import re
import shutil
from pathlib import Path

from commands import HERE, TIME_LIMIT, isolated, set_up, with_server
from differences import Difference
from suite import Results, Suite, time_limit

BUILD = ["cargo", "build", "--lib", "--features", "dtask/opentelemetry-tests"]
# The old code can use only these crates. DTask's crates other than the SDK are private.
CRATES = [
    *["dtask", "bytes", "futures_util", "serde", "serde_json", "tokio", "uuid"],
    *["opentelemetry", "opentelemetry_sdk", "tracing", "tracing_opentelemetry", "tracing_subscriber"],
]
SHOP = './shop work & ./shop > printed; grep -x "a.png at 400" printed'


@functools.cache
def compiler_options() -> list[str]:
    saved = os.environ.get("DTASK_CARGO_MESSAGES")
    messages = Path(saved).read_bytes() if saved else set_up(*BUILD, "--message-format=json-render-diagnostics")
    libraries: dict[str, list[Path]] = {name: [] for name in CRATES}
    for message in map(json.loads, messages.splitlines()):
        if message["reason"] == "compiler-artifact" and (name := message["target"]["name"]) in libraries:
            libraries[name] += [Path(file) for file in message["filenames"] if file.endswith(".rlib")]
    if missing := [name for name, files in libraries.items() if not files]:
        raise SystemExit(f"Cargo did not build {', '.join(missing)}; enable the feature dtask/opentelemetry-tests")

    sdk = libraries["dtask"][0].read_bytes()
    options = ["--edition=2024", "--cap-lints=allow", "-Cstrip=debuginfo"]
    for name, files in libraries.items():
        # Build scripts can have their own copy of a crate. The SDK's metadata has the hash of the copy that it uses.
        file = max(files, key=lambda it: it.stem.rpartition("-")[2].encode() in sdk)
        options += [f"--extern={name}={file}", f"-Ldependency={file.parent}"]
    return list(dict.fromkeys(options))


class RustSuite(Suite):
    source = "sdk/rust"
    exported = (f"{source}/src/tests*", f"{source}/examples", f"{source}/README.md")

    @staticmethod
    def install() -> None:
        compiler_options()

    def parts(self) -> list[str]:
        return ["tests", "README.md", *sorted(path.name for path in self.folder.glob("examples/*"))]

    def part_of(self, difference: Difference) -> str:
        top, *rest = Path(difference.file).relative_to(self.source).parts
        if top == "examples":
            return rest[0]
        return "tests" if top == "src" else top

    def run(self, part: str, log: Path, test: str = "") -> Results:
        if part == "README.md":
            rustdoc = ["rustdoc", "--test", part, "--test-args=--test-threads=2", *compiler_options()]
            return self._run_tests(rustdoc, log, TIME_LIMIT)
        if part == "tests":
            shutil.copy(HERE / "rust_root.rs", self.folder / "src/lib.rs")
            if not self._compile(log, "src/lib.rs", "--test", '--cfg=feature="opentelemetry-tests"', "-o", "tests"):
                return Results(failed=[f"compiling {test or part}"])
            results = self._run_tests(["./tests", "--test-threads=1", test], log, time_limit(test))
            (self.folder / "tests").unlink()
            return results
        main = f"examples/{part}" if part.endswith(".rs") else f"examples/{part}/main.rs"
        if part != "shop.rs":
            return Results.single(f"compiling {part}", self._compile(log, main, "--emit=metadata"))
        shop = with_server(SHOP, "--workers 0")
        return Results.single(part, self._compile(log, main) and isolated(shop, self.folder, log, seconds=120))

    def _compile(self, log: Path, *words: str) -> bool:
        return isolated(["rustc", *words, *compiler_options()], self.folder, log)

    def _run_tests(self, words: list[str], log: Path, seconds: int) -> Results:
        succeeded = isolated(words, self.folder, log, seconds=seconds)
        results = Results()
        # The outcome is missing if the test hung. Output of the test's threads can come before it.
        for entry in re.split(r"^test (?=.* \.\.\. )", log.read_text(errors="replace"), flags=re.M)[1:]:
            name, _, rest = entry.partition(" ... ")
            outcome = re.search(r"^(ok|ignored|FAILED)$", rest, re.M)
            lists = {"ok": results.passed, "ignored": results.skipped, "FAILED": results.failed}
            lists[outcome[1] if outcome else "FAILED"].append(name)
        return results.with_exit(succeeded)
