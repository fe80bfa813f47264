"""The table in docs/reference/sdk-clients.md names exactly the methods that each SDK's client has."""

import re
from pathlib import Path

import dtask

ROOT = Path(__file__).resolve().parents[3]


def documented(language: str) -> set[str]:
    lines = (ROOT / "docs/reference/sdk-clients.md").read_text().splitlines()
    header, _, *rows = (line.split("|") for line in lines if line.startswith("|"))
    return {name for row in rows for name in re.findall(r"`(\w+)[`(]", row[header.index(f" {language} ")])}


def methods(source: Path, block: str, method: str) -> set[str]:
    """The names that the pattern `method` finds in the blocks that start with the line `block`."""
    bodies = re.findall(rf"^{block} {{$(.*?)^}}", source.read_text(), re.M | re.S)
    return set(re.findall(method, "".join(bodies), re.M))


def test_python_column_is_complete() -> None:
    assert documented("Python") == {name for name in vars(dtask.Client) if not name.startswith("_")}


def test_typescript_column_is_complete() -> None:
    found = methods(ROOT / "sdk/typescript/src/client.ts", "export class Client", r"^  (?:async )?\*?(\w+)[<(]")
    assert documented("TypeScript") == found - {"constructor"}


def test_rust_column_is_complete() -> None:
    sources = (ROOT / "sdk/rust/src/client").glob("*.rs")
    found = {name for it in sources for name in methods(it, "impl Client", r"^    pub (?:async )?fn (\w+)")}
    assert documented("Rust") == found
