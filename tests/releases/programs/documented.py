"""The documented examples of a release. Each function runs some in `tree`, a copy of its docs."""

import re
from collections.abc import Callable
from functools import partial
from pathlib import Path

from commands import ROOT, isolated, with_server

PYTHON_TEST = "sdk/python/tests/test_readme.py"
TYPESCRIPT_TEST = "sdk/typescript/test/readme.test.ts"
# The paths to take from the release. They include none of an SDK's own code.
EXPORTED = [
    *["README.md", "docs", "proto"],
    *["sdk/python/README.md", "sdk/python/tests/conftest.py", PYTHON_TEST],
    *["sdk/typescript/README.md", "sdk/typescript/test/tsconfig.json", "sdk/typescript/test/package.json"],
    TYPESCRIPT_TEST,
]

Part = Callable[[Path, Path], bool]
"""Takes the tree and a log file, and returns whether the examples did what the docs say."""


def parts(tree: Path) -> dict[str, Part]:
    """The groups of examples that run together, by name."""
    pages = [tree / "docs/quickstart.md", tree / "docs/concepts.md"]
    pages += sorted([*tree.glob("docs/guides/**/*.md"), *tree.glob("docs/reference/*.md")])
    names = [str(page.relative_to(tree)) for page in pages if _commands(page)]
    return {
        "README.md": _run_readme,
        **{name: partial(_run_page, name) for name in names},
        "python": _run_python,
        "typescript": _run_typescript,
    }


def _blocks(page: Path) -> list[tuple[str, str]]:
    """The language and content of each fenced code block."""
    found = re.findall(r"^( *)```(\w*)\n(.*?)^\1```$", page.read_text(), re.M | re.S)
    return [(language, re.sub(f"(?m)^{indent}", "", code)) for indent, language, code in found]


def _commands(page: Path) -> list[str]:
    consoles = "".join(code for language, code in _blocks(page) if language == "console")
    return re.findall(r"^\$ (.*)", consoles.replace("\\\n", ""), re.M)


def _write_files(page: Path) -> Path:
    """Writes each block that starts with `# PATH` into a new directory, and returns that."""
    folder = page.with_suffix(".files")
    folder.mkdir()
    for _, code in _blocks(page):
        if header := re.match(r"(#!.*\n)?# (\S*\.\S*)\n", code):
            path = folder / header[2]
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(code)
            path.chmod(0o755 if header[1] else 0o644)
    return folder


def _run_page(name: str, tree: Path, log: Path) -> bool:
    """Each `console` command must exit with 0."""
    script = "".join(f"({command}\n)\n" for command in _commands(tree / name))
    return isolated(with_server(script), _write_files(tree / name), log)


def _run_readme(tree: Path, log: Path) -> bool:
    """The program `tasks.py` must print what its comments say."""
    folder = _write_files(tree / "README.md")
    expected = re.findall(r"^ *print\(.*\) +# (.*\n)", (folder / "tasks.py").read_text(), re.M)
    (folder / "expected").write_text("".join(expected))
    script = "python -m dtask work tasks:app & python tasks.py > printed; diff expected printed"
    return isolated(with_server(script), folder, log)


def _run_python(tree: Path, log: Path) -> bool:
    """The release's own test runs the examples of the SDK's README and of docs/python."""
    return isolated(["python", "-m", "pytest", "-p", "no:cacheprovider", "--tb=short", PYTHON_TEST], tree, log)


def _run_typescript(tree: Path, log: Path) -> bool:
    """The release's own test runs the examples of the SDK's README and of docs/typescript."""
    folder = (tree / TYPESCRIPT_TEST).parent
    # The test looks for the README where the SDK's `check` script puts it.
    (folder.parent / "build").mkdir()
    (folder.parent / "build/README.md").symlink_to("../README.md")
    (folder / "node_modules").symlink_to(ROOT / "target/sdk/typescript/user/node_modules")
    script = "tsc --skipLibCheck && node --test dist/readme.test.js"
    return isolated(["sh", "-c", script], folder, log, {"DTASK_PROTO": str(tree / "proto")})
