"""Every Python example in the READMEs and the docs passes mypy, and with DTASK_LONG=1 also pyright."""

import json
import os
import re
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
README = ROOT / "sdk/python/README.md"
# These pages import the README's files and each other's, so they count as a part of it.
TOPICS = sorted(ROOT.glob("docs/python/*.md"))
DOCS = [it for it in ROOT.glob("docs/**/*.md") if it not in TOPICS]
PAGES = [*ROOT.glob("*.md"), *ROOT.glob("sdk/*/README.md"), *DOCS]
FOLDERS = [it.parent for it in (*ROOT.glob("docs/guides/examples/*/run"), *ROOT.glob("sdk/examples/*/run"))]
LIBRARIES = "boto3 celery django fastapi flask numpy PIL psycopg pydantic pytest sentry_sdk".split()
# These libraries have no types, are not installed, or would take longer to check than the examples.
MYPY = f"""
[mypy]
check_untyped_defs = true
follow_imports = silent
[mypy-{",".join(f"{it}.*" for it in LIBRARIES)}]
ignore_missing_imports = true
follow_imports = skip
"""
PYRIGHT = {"reportMissingImports": False, "useLibraryCodeForTypes": False}
CHECKERS = {"mypy": ["--cache-dir", ROOT / "target/sdk/python/mypy-examples", "."]}
if os.environ.get("DTASK_LONG"):
    CHECKERS["pyright"] = ["--pythonpath", sys.executable]


def files_of(source: Path) -> dict[Path, str]:
    if source.is_dir():
        return {it.relative_to(source): it.read_text() for it in source.rglob("*.py")}
    files = {}
    text = "".join(it.read_text() for it in ([README, *TOPICS] if source == README else [source]))
    for number, block in enumerate(re.findall(r"```python\n(.*?)```", text, re.S), 1):
        header = re.match(r" *# (\w+\.py)\n", block)
        path = Path(header[1]) if header and Path(header[1]) not in files else Path(f"block_{number}.py")
        files[path] = textwrap.dedent(block)
    return files


@pytest.mark.parametrize("checker", CHECKERS)
def test_examples_have_no_type_errors(checker: str, tmp_path: Path) -> None:
    # Each page or folder becomes a package, so that one run can check many modules that are named `tasks`.
    for source in (*PAGES, *FOLDERS):
        package, files = re.sub(r"\W", "_", str(source.relative_to(ROOT))), files_of(source)
        own = "|".join(it.parts[0].removesuffix(".py") for it in files)
        for name, code in files.items():
            path = tmp_path / package / name
            path.parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / package / "__init__.py").touch()
            path.write_text(re.sub(rf"^( *from )({own})\b", rf"\1{package}.\2", code, flags=re.M))
    assert (tmp_path / "sdk_python_README_md/shop.py").exists()
    (tmp_path / "mypy.ini").write_text(MYPY)
    (tmp_path / "pyrightconfig.json").write_text(json.dumps(PYRIGHT))
    # Otherwise pyright asks PyPI for its latest version.
    environment = {**os.environ, "PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"}
    command = [sys.executable, "-m", checker, *CHECKERS[checker]]
    ended = subprocess.run(command, cwd=tmp_path, env=environment, text=True, capture_output=True)
    assert ended.returncode == 0, ended.stdout + ended.stderr
