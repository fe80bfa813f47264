"""Runs the commands of the examples, each with its own network and process table."""

import os
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
OUT = ROOT / "target/programs"
SERVER = Path(os.environ.get("DTASK_BIN") or ROOT / "target/debug/dtask").resolve()
# Ends a command that hangs. The slowest part needs a fraction of this.
TIME_LIMIT = 600

# The examples use the default ports, and a failed one can leave processes behind. The shell stays as PID 1,
# because the SDKs' workers behave differently in that role.
ISOLATION = [
    "unshare",
    *([] if os.geteuid() == 0 else ["--user", "--map-root-user"]),
    *["--net", "--pid", "--fork", "--mount-proc", "--kill-child"],
    *["setsid", "sh", "-c", 'ip link set lo up && "$@"; exit $?', "sh"],
]


def set_up(*words: str | Path) -> bytes:
    """Returns the output of a command that must succeed before any test can run."""
    ended = subprocess.run(words, cwd=ROOT, stdout=subprocess.PIPE)
    if ended.returncode:
        output = ended.stdout.decode(errors="replace")[-4000:]
        raise SystemExit(f"{output}\n{shlex.join(map(str, words))} exited with status {ended.returncode}")
    return ended.stdout


def isolated(words: Sequence[str | Path], folder: Path, log: Path, variables: Mapping[str, str] | None = None) -> bool:
    """Runs a command in `folder`, appends its output to `log`, and returns whether it succeeded."""
    with tempfile.TemporaryDirectory() as temporary, log.open("a") as output:
        programs = Path(temporary, "bin")
        programs.mkdir()
        (programs / "dtask").symlink_to(SERVER)
        tsc = ROOT / "target/sdk/typescript/build/node_modules/.bin"
        inherited = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith("DTASK_") and not name.lower().endswith("_proxy")
        }
        path = f"{programs}:{Path(sys.executable).parent}:{tsc}:{os.environ['PATH']}:/usr/sbin"
        environment = {**inherited, "DTASK_BIN": str(SERVER), "PATH": path, "TMPDIR": temporary, **(variables or {})}
        try:
            ended = subprocess.run(
                [*ISOLATION, *words],
                cwd=folder,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                timeout=TIME_LIMIT,
            )
        except subprocess.TimeoutExpired:
            print(f"\nthe command did not finish within {TIME_LIMIT} seconds", file=output)
            return False
        return ended.returncode == 0


def with_server(script: str) -> list[str]:
    """The command that runs a shell script, up to its first failure, while `dtask dev` serves the default ports."""
    start = """
        dtask dev > "$TMPDIR/banner" &
        until grep -qs gRPC "$TMPDIR/banner"; do kill -0 $!; sleep 0.1; done
        set -x
    """
    return ["sh", "-ec", start + script]
