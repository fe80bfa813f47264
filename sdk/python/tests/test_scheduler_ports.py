"""The ports of a test scheduler are not given to anyone else while it is down."""

import gc
import socket
import sys
from pathlib import Path

import pytest

from dtask.testing import Scheduler


def bound_ports():
    """The ports that this process has bound, which the system therefore does not hand out."""
    ports = set()
    for descriptor in Path("/proc/self/fd").iterdir():
        try:
            with socket.fromfd(int(descriptor.name), socket.AF_INET, socket.SOCK_STREAM) as copy:
                ports.add(copy.getsockname()[1])
        except (OSError, IndexError):
            continue
    return ports


def ports_of(scheduler):
    return {int(address.split(":")[1]) for address in (scheduler.address, scheduler.http)}


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux can reserve a port for another process")
def test_ports_are_reserved_until_the_scheduler_is_closed():
    scheduler = Scheduler()
    ports = ports_of(scheduler)
    assert ports <= bound_ports()
    with scheduler:
        scheduler.stop()
        assert ports <= bound_ports()
        scheduler.start()
    assert not ports & bound_ports()


def test_stopped_scheduler_refuses_connections_and_a_mock_can_take_its_address():
    with Scheduler() as scheduler:
        scheduler.stop()
        host, port = scheduler.address.split(":")
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((host, int(port)))
        with socket.create_server((host, int(port))), socket.create_connection((host, int(port))) as connection:
            assert connection.getpeername() == (host, int(port))


def test_scheduler_that_was_never_closed_does_not_warn_about_its_ports(recwarn, monkeypatch, tmp_path):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    gc.collect()
    recwarn.clear()
    Scheduler()
    gc.collect()
    assert not recwarn.list
