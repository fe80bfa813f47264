"""The ports of a test scheduler are not given to anyone else while it is down."""

import gc
import signal
import socket
from contextlib import ExitStack

import pytest

import dtask
from dtask.testing import Scheduler, ports


def port_of(address):
    return int(address.split(":")[1])


def allow_only(monkeypatch, address):
    monkeypatch.setattr(ports, "PORTS", range(port_of(address), port_of(address) + 1))


def test_ports_are_below_those_that_the_system_assigns():
    scheduler = Scheduler()
    scheduler.close()
    assert port_of(scheduler.address) != port_of(scheduler.http)
    assert max(port_of(scheduler.address), port_of(scheduler.http)) < 32_768


def test_port_is_reserved_until_the_scheduler_is_closed(monkeypatch):
    scheduler = Scheduler()
    allow_only(monkeypatch, scheduler.http)
    with scheduler, ExitStack() as reservations:
        scheduler.stop()
        with pytest.raises(OSError, match="is free on"):
            ports.reserve(reservations)
    with socket.socket(type=socket.SOCK_DGRAM) as lock:
        lock.bind((ports.HOST, port_of(scheduler.http)))


def test_port_of_another_server_is_skipped(monkeypatch):
    with ExitStack() as reservations:
        address = ports.reserve(reservations)
        server = socket.create_server((ports.HOST, port_of(address)))
    allow_only(monkeypatch, address)
    with server, ExitStack() as reservations, pytest.raises(OSError, match="is free on"):
        ports.reserve(reservations)


def test_any_server_can_stand_in_for_a_stopped_scheduler():
    with Scheduler() as scheduler, socket.socket() as server:
        scheduler.stop()
        address = (ports.HOST, port_of(scheduler.http))
        server.bind(address)
        server.listen()
        with socket.create_connection(address) as connection:
            assert connection.getpeername() == address


def test_second_start_leaves_no_process_on_the_port():
    with Scheduler().start() as scheduler:
        scheduler.stop()
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((ports.HOST, port_of(scheduler.address)))


def test_start_right_after_a_kill_starts_a_new_process():
    with Scheduler() as scheduler:
        scheduler.signal(signal.SIGKILL)
        with dtask.Client(scheduler.start().address, patience=5) as client:
            assert client.submit(dtask.call("mail")).id


def test_restart_that_finds_its_port_in_use_keeps_the_data():
    with Scheduler() as scheduler:
        with dtask.Client(scheduler.address) as client:
            client.submit(dtask.call("mail"))
        scheduler.stop()
        with socket.create_server((ports.HOST, port_of(scheduler.http))), pytest.raises(RuntimeError, match="in use"):
            scheduler.start()
        with dtask.Client(scheduler.start().address) as client:
            assert len(list(client.list(type="mail"))) == 1


def test_scheduler_that_was_never_closed_does_not_warn_about_its_ports(recwarn, monkeypatch, tmp_path):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    gc.collect()
    recwarn.clear()
    Scheduler()
    gc.collect()
    assert not recwarn.list
