"""A release's TypeScript tests of the installed package, one of which runs the examples of the SDK's README."""

from pathlib import Path

from commands import ROOT, isolated, set_up
from suite import Results, Suite, nonempty_files, time_limit


class TypeScriptSuite(Suite):
    source = "sdk/typescript"
    exported = (f"{source}/test", f"{source}/README.md", "sdk/conformance", "proto")

    @staticmethod
    def install() -> None:
        set_up(ROOT / "sdk/typescript/check", "true")

    def prepare(self, log: Path) -> bool:
        # The tests look for the README where their `check` script puts it.
        (self.folder / "build").mkdir()
        (self.folder / "build/README.md").symlink_to("../README.md")
        (self.folder / "test/node_modules").symlink_to(ROOT / "target/sdk/typescript/user/node_modules")
        return isolated(["tsc", "--project", "test", "--skipLibCheck"], self.folder, log)

    def parts(self) -> list[str]:
        return nonempty_files(self.folder, "test/*.test.ts", "test/*.check.ts")

    def run(self, part: str, log: Path, test: str = "") -> Results:
        """Runs the whole file whatever `test` is, because a test can depend on the earlier ones."""
        report, script = log.with_suffix(".xml"), f"dist/{Path(part).stem}.js"
        node = ["node", "--test", "--test-reporter=spec", "--test-reporter-destination=stdout"]
        node += ["--test-reporter=junit", f"--test-reporter-destination={report}"]
        variables = {
            "DTASK_PROTO": str(self.tree / "proto"),
            "DTASK_SLOW_LINK": str(self.tree / "sdk/conformance/slow_link.py"),
        }
        succeeded = isolated([*node, script], self.folder / "test", log, variables, time_limit(test))
        results = Results.from_junit(report, test or part).with_exit(succeeded)
        # Node.js counts a file without tests as one passed test that has the file's name.
        results.passed = [name for name in results.passed if not name.endswith(script)]
        return results
