"""The messages of worker.proto, read from the .proto files at the start: the suite is never older than they are."""

import tempfile
from pathlib import Path
from typing import Any

import grpc_tools
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from grpc_tools import protoc

PROTO = Path(__file__).resolve().parents[2] / "proto"
SESSION = "/dtask.v1.WorkerService/Session"


def _load() -> dict[str, Any]:
    with tempfile.NamedTemporaryFile() as file:
        well_known = Path(grpc_tools.__file__).parent / "_proto"
        line = ["protoc", f"-I{PROTO}", f"-I{well_known}", "--include_imports", f"--descriptor_set_out={file.name}"]
        if protoc.main([*line, "dtask/v1/worker.proto", "dtask/v1/types.proto"]) != 0:
            raise SystemExit(f"cannot compile the .proto files in {PROTO}")
        files = descriptor_pb2.FileDescriptorSet.FromString(Path(file.name).read_bytes())
    pool = descriptor_pool.DescriptorPool()
    names: dict[str, Any] = {}
    for found in files.file:
        pool.Add(found)
        for message in found.message_type:
            descriptor = pool.FindMessageTypeByName(f"{found.package}.{message.name}")
            names[message.name] = message_factory.GetMessageClass(descriptor)
        for enum in found.enum_type:
            names.update({value.name: value.number for value in enum.value})
    return names


_names = _load()


def __getattr__(name: str) -> Any:
    """Messages and enum values, by their names in worker.proto and types.proto."""
    try:
        return _names[name]
    except KeyError:
        raise AttributeError(name) from None
