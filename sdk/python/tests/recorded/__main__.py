"""Records the data of a release. In sdk/python/tests, with the release's SDK installed:

DTASK_BIN=/path/to/its/dtask python -m recorded COMMIT
"""

import argparse
import os
import tarfile
from pathlib import Path

from dtask.testing import Scheduler
from recorded import START, celery_app, django_app, flows, outbox_rows, values

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
parser.add_argument("commit")
archive = Path(__file__).with_name(f"{parser.parse_args().commit}.tar.xz")


def without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
    return member


with Scheduler(clock=START) as scheduler:
    folder = scheduler.log.parent
    os.environ.update(DTASK_SERVER=scheduler.address, DTASK_STORE=str(folder / "store"))
    for program in (values, outbox_rows, celery_app, django_app, flows):
        program.record(scheduler, folder)
    scheduler.stop()
    with tarfile.open(archive, "w:xz") as tar:
        for path in sorted(set(folder.iterdir()) - {scheduler.log}):
            tar.add(path, path.name, filter=without_owner)
print(f"wrote {archive}")
