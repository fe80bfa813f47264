"""Turns the Python and TypeScript blocks of the README and the guides into examples for `run.py`.

Each language of a page becomes one example, whose blocks run in order against one scheduler. A block that starts with
the comment `tasks.py` or `tasks.ts` is loaded by a worker. Every other block is a script, which must print the comments
that follow its `print` or `console.log` calls.
"""

import re
import subprocess
import textwrap
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
# The guides tell the reader to start workers as this page does.
QUICKSTART = ROOT / "docs/quickstart.md"
# A block in any other language fails the check, so that a label such as `py` cannot keep code from being run.
NOT_SDK_CODE = {"console", "json", "mermaid", "sh", "sql", "text", "toml", "yaml"}
# The migration guides also show the code of the system that the reader is leaving.
OTHER_SYSTEM = re.compile(r'^from celery import |from "bullmq";$', re.M)
# An HTTP service uses no SDK. tests/processes/durable/http.rs runs it.
HTTP_SERVICE = "# service.py"
FENCED = re.compile(r"^ *(`{3,}|~{3,})(.*?)\n(.*?)^ *\1$", re.M | re.S)


class Language(NamedTuple):
    extension: str
    run_script: str
    """The command that runs a script, with `{}` for its name."""
    run_worker: str
    expected_line: str
    """A pattern that finds each line that a script claims to print."""


LANGUAGES = {
    "python": Language("py", "python {}.py", "python -m dtask work tasks:app", r"^ *print\(.*\) +# (.*)$"),
    "ts": Language("ts", "node {}.js", "node worker.js", r"console\.log\(.*\); // (.*)$"),
}


def code_blocks(page: Path) -> dict[str, list[str]]:
    """The SDK code of a page, by language."""
    found: dict[str, list[str]] = {}
    for _, language, code in FENCED.findall(page.read_text()):
        if language in NOT_SDK_CODE or OTHER_SYSTEM.search(code) or code.startswith(HTTP_SERVICE):
            continue
        if language not in LANGUAGES:
            raise SystemExit(f"{page}: cannot run a block labeled {language!r}; use one of {', '.join(LANGUAGES)}")
        found.setdefault(language, []).append(textwrap.dedent(code))
    return found


def write_example(folder: Path, language: Language, blocks: list[str]) -> None:
    """Writes each block as a file, and a `run` script whose `#>` lines are the expected output."""
    folder.mkdir()
    script = ["#!/bin/sh", "set -eu"]
    for number, code in enumerate(blocks, 1):
        header = re.match(rf"(?:#|//) (tasks|worker)\.{language.extension}\n", code)
        name = header[1] if header else f"block_{number}"
        with open(folder / f"{name}.{language.extension}", "x") as file:
            file.write(code)
        if name == "tasks":
            script += [f"{language.run_worker} >&2 &", 'trap "kill $!; wait" EXIT']
        if expected := re.findall(language.expected_line, code, re.M):
            script += [language.run_script.format(name), *(f"#> {line}" for line in expected)]
        elif not header:
            raise SystemExit(f"{folder.name}: block {number} shows no output to check; print a result:\n{code}")
    (folder / "package.json").write_text('{"type": "module"}')
    (folder / "run").write_text("\n".join(script) + "\n")
    (folder / "run").chmod(0o755)


def write_examples(into: Path) -> list[Path]:
    """Writes the examples of all pages, type-checks and compiles their TypeScript, and returns their directories."""
    folders = []
    for page in [ROOT / "README.md", *ROOT.glob("docs/*.md"), *ROOT.glob("docs/guides/**/*.md")]:
        for label, blocks in code_blocks(page).items():
            folders.append(into / f"{page.name}-{label}")
            write_example(folders[-1], LANGUAGES[label], blocks)

    worker = (into / f"{QUICKSTART.name}-ts/worker.ts").read_text()
    for tasks in into.glob("*/tasks.ts"):
        if not (path := tasks.with_name("worker.ts")).exists():
            path.write_text(worker)
    (into / "node_modules").symlink_to(ROOT / "target/sdk/typescript/user/node_modules")
    options = ["--strict", "--module", "nodenext", "--types", "node", "--skipLibCheck"]
    if subprocess.run(["tsc", *options, *into.glob("*-ts/*.ts")], cwd=into).returncode:
        raise SystemExit("the TypeScript blocks named above do not compile")
    return sorted(folders)
