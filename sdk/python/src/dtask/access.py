"""Where the nodes are, whom to believe there, and the token that opens them."""

from __future__ import annotations

import os
import sys
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import grpc

from .trust import serial_numbers

if sys.version_info >= (3, 11):
    import tomllib
else:
    import tomli as tomllib

DEFAULT_SERVER = "127.0.0.1:7100"
# The name by which a cluster's own programs know its nodes, whatever their addresses are.
NODE_NAME = "node.dtask.internal"
MESSAGE_BYTES_MAX = 16 << 20
_FILE_BYTES_MAX = 16 << 20


@dataclass(frozen=True)
class Access:
    """How to reach a cluster."""

    servers: tuple[str, ...]
    token: str = field(default="", repr=False)
    authority: str = field(default="", repr=False)
    """Certificates as PEM; empty for a cluster that asks nobody and encrypts nothing."""

    @classmethod
    def find(
        cls, server: str | Iterable[str] | None = None, access: str | os.PathLike[str] | Access | None = None
    ) -> Access:
        """From arguments, else from DTASK_SERVER and DTASK_ACCESS. `server` names other nodes than the file does."""
        if isinstance(access, Access):
            return replace(access, servers=_addresses(server or ()) or access.servers)
        servers = _addresses(server or os.environ.get("DTASK_SERVER") or ())
        file = access or os.environ.get("DTASK_ACCESS")
        if not file:
            return cls(servers or (DEFAULT_SERVER,))
        found = cls.read(Path(file))
        return cls(servers or found.servers, found.token, found.authority)

    @classmethod
    def read(cls, path: Path) -> Access:
        """An access file as `dtask token create` writes it: three values of TOML."""
        with path.open("rb") as file:
            data = file.read(_FILE_BYTES_MAX + 1)
        if len(data) > _FILE_BYTES_MAX:
            raise ValueError(f"{path} is not a valid access file: it is larger than the limit of 16 MiB")
        try:
            # Windows editors add a byte order mark, and PowerShell 5 redirects output as UTF-16.
            text = data.decode("utf-16" if data.startswith((BOM_UTF16_LE, BOM_UTF16_BE)) else "utf-8-sig")
            values = tomllib.loads(text)
            servers = values.get("servers")
            if not (isinstance(servers, list) and servers and all(_is_text(it) for it in servers)):
                raise ValueError('`servers` must be a list of addresses, such as ["10.0.0.1:7100"]')
            for name in ("token", "authority"):
                if not _is_text(values.get(name)):
                    raise ValueError(f"`{name}` must be a non-empty string")
        except ValueError as error:
            raise ValueError(
                f"{path} is not a valid access file: {error}; "
                "correct it and save the file as UTF-8, or create one with `dtask token create`"
            ) from None
        # TLS libraries refuse a certificate whose lines are indented.
        authority = "\n".join(line.lstrip() for line in values["authority"].split("\n"))
        return cls(_addresses(servers), values["token"].strip(), authority)

    @property
    def metadata(self) -> tuple[tuple[str, str], ...]:
        """What goes with each call."""
        said = {
            "authorization": self.token and f"Bearer {self.token}",
            "dtask-trusts": self.authority and serial_numbers(self.authority),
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


def _addresses(given: str | Iterable[str]) -> tuple[str, ...]:
    listed = given.split(",") if isinstance(given, str) else given
    return tuple(one.strip() for one in listed if one.strip())


def _is_text(value: object) -> bool:
    return isinstance(value, str) and bool(value.strip())
