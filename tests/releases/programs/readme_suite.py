"""The commands and the Python program of a release's top-level README, run against `dtask dev`."""

import re
from pathlib import Path

from commands import isolated, with_server
from python_suite import install_python_sdk
from suite import Results, Suite

# These build DTask, install it or show its output.
NOT_RUN = {"sh", "text", "mermaid"}


class ReadmeSuite(Suite):
    source = "README.md"
    exported = (source,)

    @staticmethod
    def install() -> None:
        install_python_sdk()

    def parts(self) -> list[str]:
        return [self.source]

    def run(self, part: str, log: Path, test: str = "") -> Results:
        """Runs all steps whatever `test` is, because each can depend on the earlier ones."""
        steps = self._steps()
        script = "".join(f"{command}\ntouch passed-{number}\n" for number, command in enumerate(steps))
        succeeded = isolated(with_server(script), self.tree, log, seconds=180)
        count = len(list(self.tree.glob("passed-*")))
        return Results(steps[:count], steps[count : count + 1], steps[count + 1 :]).with_exit(succeeded)

    def _steps(self) -> list[str]:
        """Writes the files that the README shows, and returns the shell commands that must succeed."""
        page, steps = (self.tree / self.source).read_text(), []
        for language, code in re.findall(r"^```(\w*)\n(.*?)^```$", page, re.M | re.S):
            if language == "console":
                steps += re.findall(r"^\$ (?!cargo )(.*)", code, re.M)
            elif language == "python" and (header := re.match(r"# (\w+)\.py\n", code)):
                name = header[1]
                expected = re.findall(r"^ *print\(.*\) +# (.*\n)", code, re.M)
                (self.tree / f"{name}.py").write_text(code)
                (self.tree / f"{name}.expected").write_text("".join(expected))
                steps.append(
                    f"python -m dtask work {name}:app & python {name}.py > printed; diff {name}.expected printed"
                )
            elif language not in NOT_RUN:
                raise SystemExit(f"cannot run a {language!r} block of {self.tree / self.source}; extend {__file__}")
        return steps
