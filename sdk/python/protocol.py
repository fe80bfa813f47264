"""Regenerates the committed files that follow from proto/. Run it after each change there.

It writes the Python SDK's copy of the protocol to dtask/v1, and runs `generate_options.py`.

`protocol.binpb` has the messages, from which classes are made at import with whatever protobuf is installed; the
`.pyi` files are for type checkers alone. A test holds both to the .proto files.
"""

import sys
from pathlib import Path

import generate_options
from grpc_tools import protoc

HERE = Path(__file__).resolve().parent
PROTO = HERE.parents[1] / "proto"
FILES = ["dtask/v1/types.proto", "dtask/v1/task.proto", "dtask/v1/worker.proto", "dtask/v1/admin.proto"]


def write(folder: Path) -> None:
    """Writes all files below `folder`, which stands for the SDK's `src`."""
    (folder / "dtask/v1").mkdir(parents=True, exist_ok=True)
    include = ["protoc", f"-I{PROTO}", f"-I{HERE}"]
    messages = [*include, f"--descriptor_set_out={folder}/dtask/v1/protocol.binpb", *FILES, "refusal.proto"]
    stubs = [*include, f"--pyi_out={folder}", *FILES]
    refusal = [*include, f"--pyi_out={folder}/dtask/v1", "refusal.proto"]
    if any(protoc.main(line) for line in (messages, stubs, refusal)):
        sys.exit("protoc failed")


if __name__ == "__main__":
    generate_options.generate()
    write(HERE / "src")
