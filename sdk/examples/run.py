"""Each example in a copy of its folder, against a scheduler of its own: it must print what its `#>` lines say."""

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from dtask.testing import Scheduler
from pages import write_examples

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "docs/guides/examples"
PATIENCE = 90


@contextmanager
def postgres() -> Iterator[str]:
    """An empty database behind a socket of its own. Debian keeps the programs off the path; root may not run them."""
    programs = Path(shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"))).parent
    user = "postgres" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory() as folder:
        if user:
            shutil.chown(folder, user)

        def call(program: str, *words: str) -> None:
            # Not by `user=`: that makes Python fork, which gRPC's threads do not always survive.
            line = [*(["runuser", "-u", user, "--"] if user else []), programs / program, "-D", "data", *words]
            subprocess.run(line, cwd=folder, check=True, stdout=subprocess.DEVNULL)

        call("initdb", "--no-sync", "--auth=trust", "--username=shop", "--encoding=UTF8", "--no-locale")
        call("pg_ctl", "start", "--log=log", "-o", f"-F -h '' -k {folder}")
        try:
            yield f"postgresql://shop@/postgres?host={folder}"
        finally:
            call("pg_ctl", "stop", "--mode=immediate")


def judge(example: Path) -> str:
    """What is wrong with an example; empty if nothing is."""
    script = (example / "run").read_text()
    with ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        folder = shutil.copytree(example, place / example.name)
        (place / "dtask").symlink_to(Path(os.environ["DTASK_BIN"]).resolve())
        (place / "node_modules").symlink_to(ROOT / "target/sdk/typescript/user/node_modules")
        server = stack.enter_context(Scheduler()).address
        env = {**os.environ, "DTASK_SERVER": server, "PATH": f"{place}:{os.environ['PATH']}"}
        if "DATABASE_URL" in script:
            env["DATABASE_URL"] = stack.enter_context(postgres())
        with open(place / "out", "a") as out, open(place / "err", "a") as err:
            process = subprocess.Popen("./run", cwd=folder, env=env, stdout=out, stderr=err, start_new_session=True)
        with suppress(subprocess.TimeoutExpired):
            process.wait(PATIENCE)
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        printed, wanted = (place / "out").read_text().splitlines(), re.findall(r"^#> (.*)", script, re.M)
        if process.wait() == 0 and wanted and printed == wanted:
            return ""
        return f"exit code {process.returncode}\nwanted  {wanted}\nprinted {printed}\n{(place / 'err').read_text()}"


with tempfile.TemporaryDirectory() as generated:
    folders = sorted(script.parent for script in (*EXAMPLES.glob("*/run"), *Path(__file__).parent.glob("*/run")))
    examples = {folder.name: folder for folder in [*folders, *write_examples(Path(generated))]}
    names = sys.argv[1:] or list(examples)
    # The examples from pages start as others end, so that they do not raise the peak load.
    with ThreadPoolExecutor(min(6, len(folders))) as pool:
        wrong = list(pool.map(judge, [examples[name] for name in names]))
for name, why in zip(names, wrong):
    print(f"example {name}: {why or 'passed'}")
sys.exit(any(wrong))
