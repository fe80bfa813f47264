"""Where the nodes are, whom to believe there, and the token that opens them."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import grpc

DEFAULT_SERVER = "127.0.0.1:7100"
# The name by which a cluster's own programs know its nodes, whatever their addresses are.
NODE_NAME = "node.dtask.internal"
MESSAGE_BYTES_MAX = 16 << 20

_VALUE = re.compile(
    r'^(\w+)\s*=\s*(?:"""\n?(.*?)"""|\'\'\'\n?(.*?)\'\'\'|"([^"\n]*)"|\'([^\'\n]*)\'|\[(.*?)\])\s*$', re.M | re.S
)
_STRING = re.compile(r'"([^"]*)"|\'([^\']*)\'')


@dataclass(frozen=True)
class Access:
    """How to reach a cluster."""

    servers: tuple[str, ...]
    token: str = field(default="", repr=False)
    authority: str = field(default="", repr=False)
    """Certificates as PEM; empty for a cluster that asks nobody and encrypts nothing."""

    @classmethod
    def find(cls, server: str | Iterable[str] | None = None, access: str | os.PathLike[str] | None = None) -> Access:
        """From arguments, else from DTASK_SERVER and DTASK_ACCESS. `server` names other nodes than the file does."""
        server = server or os.environ.get("DTASK_SERVER") or ()
        listed = server.split(",") if isinstance(server, str) else server
        servers = tuple(one.strip() for one in listed if one.strip())
        file = access or os.environ.get("DTASK_ACCESS")
        if not file:
            return cls(servers or (DEFAULT_SERVER,))
        found = cls.read(Path(file))
        return cls(servers or found.servers, found.token, found.authority)

    @classmethod
    def read(cls, path: Path) -> Access:
        """An access file as `dtask token create` writes it: three values of TOML."""
        values: dict[str, Any] = {}
        for name, *texts, items in _VALUE.findall(path.read_text()):
            values[name] = "".join(texts).replace("\\n", "\n")
            if items:
                values[name] = tuple("".join(one) for one in _STRING.findall(items))
        if not (values.get("servers") and values.get("token") and values.get("authority")):
            raise ValueError(f"{path} is not a valid access file; create one with `dtask token create`")
        return cls(values["servers"], values["token"], values["authority"])

    @property
    def metadata(self) -> tuple[tuple[str, str], ...]:
        """What goes with each call."""
        said = {
            "authorization": self.token and f"Bearer {self.token}",
            "dtask-namespace": os.environ.get("DTASK_NAMESPACE"),
        }
        return tuple((name, value) for name, value in said.items() if value)

    def channel(self, server: str, library: Any = grpc, keepalive: bool = True) -> Any:
        """A channel to one node; of `grpc.aio` if that is given."""
        options: list[tuple[str, Any]] = [
            ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
            ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
            ("grpc.enable_http_proxy", 0),
            # A new channel tries at once, whatever an older one to the same node has met.
            ("grpc.use_local_subchannel_pool", 1),
        ]
        if keepalive:
            options += [("grpc.keepalive_time_ms", 10_000), ("grpc.keepalive_timeout_ms", 5_000)]
        if not self.authority:
            return library.insecure_channel(server, options)
        options.append(("grpc.ssl_target_name_override", NODE_NAME))
        return library.secure_channel(server, grpc.ssl_channel_credentials(self.authority.encode()), options)
