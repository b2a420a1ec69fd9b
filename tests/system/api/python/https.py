"""Checks calls to a gateway behind a TLS front end, directly and through an HTTP proxy."""

import os
import select
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from unittest import mock

from indelible import Client, Unavailable
from support import Proxy, proxied, raises, run, serving, take

CREATE_CERTIFICATE = (
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=front "
    "-addext subjectAltName=IP:127.0.0.1,DNS:gateway.invalid -keyout front.key -out front.pem"
)
subprocess.run(CREATE_CERTIFICATE.split(), check=True, capture_output=True)


class FrontEnd(Proxy):
    """Terminates TLS, and forwards requests to the gateway."""

    def setup(self) -> None:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain("front.pem", "front.key")
        self.request = tls.wrap_socket(self.request, server_side=True)
        super().setup()


class Tunnel(BaseHTTPRequestHandler):
    """Connects the client to the requested port on loopback, whatever the host name."""

    def do_CONNECT(self) -> None:
        port = int(self.path.rpartition(":")[2])
        with socket.create_connection(("127.0.0.1", port)) as front_end, suppress(OSError):
            self.send_response_only(200)
            self.end_headers()
            peers = {self.connection: front_end, front_end: self.connection}
            while True:
                source = select.select(list(peers), [], [])[0][0]
                data = source.recv(65536)
                if not data:
                    return
                peers[source].sendall(data)


@contextmanager
def https_client(host: str) -> Iterator[Client]:
    """Yields a client for this name of the front end. All hosts but loopback go through a proxy."""
    with proxied(), serving(FrontEnd) as front_end, serving(Tunnel) as tunnel:
        url = front_end.replace("http://127.0.0.1", f"https://{host}")
        tls = ssl.create_default_context(cafile="front.pem")
        with mock.patch.dict(os.environ, {"https_proxy": tunnel}, clear=True):
            yield Client(url, secret="secret-0123456789abcdef", timeout=60, tls=tls)


def calls_and_streams_work() -> None:
    """Fails if the transport rejects the arguments of a direct or a tunneled TLS handshake."""
    for host in "127.0.0.1", "gateway.invalid":
        with https_client(host) as client:
            slot = client.put("host", host)
            assert client.get("host") == host
            assert take(client.follow("host", str(slot)), 1)[0].data == host


def tunnels_verify_the_host_name() -> None:
    """Fails if the handshake in a tunnel does not get the name of the gateway."""
    # Without retries, the call fails with the error of its only attempt.
    no_retry = mock.patch("indelible.gateways.Retries.wait_or_raise", side_effect=raise_error)
    with https_client("other.invalid") as client, no_retry, raises(Unavailable) as caught:
        client.get("host")
    assert "CERTIFICATE_VERIFY_FAILED" in str(caught.error), caught.error


def raise_error(error: Exception) -> None:
    raise error


run(calls_and_streams_work, tunnels_verify_the_host_name)
