"""Real reverse proxies on loopback, set up as in docs/operations/network.md but with their default stream limits."""

import os
import shutil
import signal
import socket
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass

from addresses import free_address
from test_processes import wait_until

# Under root, nginx would run its workers as `nobody`, whom the node does not serve. Otherwise it ignores `user`.
NGINX = """
user root; daemon off; pid nginx.pid; error_log stderr; worker_shutdown_timeout 1s;
events {{ worker_connections 2048; }}
http {{
    access_log off;
    client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
    server {{
        listen {address} http2;
        client_max_body_size 0;
        location / {{ grpc_pass grpc://{node}; {settings} }}
    }}
}}
"""
# HAProxy has no timeouts of its own. These are the ones of Debian's package.
HAPROXY = """
global
    maxconn 400
    hard-stop-after 1s
defaults
    mode http
    timeout connect 5s
    timeout client 50s
    timeout server 50s
listen dtask
    bind {address} proto h2
    server one {node} proto h2
    {settings}
"""


@dataclass
class Proxy:
    address: str
    process: subprocess.Popen
    reload_signal: int

    def reload(self):
        self.process.send_signal(self.reload_signal)


@contextmanager
def proxy(name, folder, node, settings=""):
    program = shutil.which(name, path=os.environ["PATH"] + ":/usr/sbin")
    assert program, f"these tests need {name}; install it"
    address, file = free_address(), folder / f"{name}.conf"
    host, port = address.split(":")
    template, options, reload_signal = {
        "nginx": (NGINX, ["-e", "stderr", "-p", folder, "-c"], signal.SIGHUP),
        "haproxy": (HAPROXY, ["-W", "-db", "-f"], signal.SIGUSR2),
    }[name]
    file.write_text(template.format(address=address, node=node, settings=settings))

    def is_listening():
        assert process.poll() is None, (folder / "proxy.log").read_text()
        with socket.socket() as probe:
            return probe.connect_ex((host, int(port))) == 0

    with (folder / "proxy.log").open("wb") as log:
        process = subprocess.Popen([program, *options, file], stdout=log, stderr=log)
    try:
        wait_until(is_listening)
        yield Proxy(address, process, reload_signal)
    finally:
        process.terminate()
        process.wait()
