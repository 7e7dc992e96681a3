"""visitors.py HOST ADDRESS...: keeps the guestbook busy at each address, with requests and with one WebSocket.

It prints a line for each response, or FAILED and why. Nothing is retried.
"""

import http.client
import os
import socket
import ssl
import sys
import threading
import time
from collections.abc import Callable

HOST = sys.argv[1]
TLS = ssl.create_default_context(cafile="/run/shared/sites-ca.pem")
UPGRADE = (
    f"GET /count HTTP/1.1\r\nHost: {HOST}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)
# The first bytes of frames, from RFC 6455.
TEXT, CLOSE = 0x81, 0x88


def report(line: str) -> None:
    os.write(1, f"{time.strftime('%T')} {line}\n".encode())
    time.sleep(0.2)


def connect(address: str) -> ssl.SSLSocket:
    return TLS.wrap_socket(socket.create_connection((address, 443), timeout=30), server_hostname=HOST)


def read_page(address: str) -> None:
    client = http.client.HTTPConnection(HOST)
    with connect(address) as client.sock:
        client.request("GET", "/")
        response = client.getresponse()
        body = response.read()
    assert response.status == 200 and b"</ul>" in body, (response.status, body)
    report(f"page {address}")


def hold_websocket(address: str) -> None:
    with connect(address) as stream, stream.makefile("rb") as reader:
        stream.sendall(UPGRADE.encode())
        status = reader.readline()
        assert b" 101 " in status, status
        http.client.parse_headers(reader)
        report(f"opened {address}")
        while True:
            # An empty message, with a mask of zeros.
            stream.sendall(bytes([TEXT, 0x80, 0, 0, 0, 0]))
            kind, length = reader.read(2)
            payload = reader.read(length)
            if kind == CLOSE:
                return
            assert kind == TEXT and payload.isdigit(), (kind, payload)
            report(f"message {address}")


def repeat(visit: Callable[[str], None], address: str) -> None:
    while True:
        try:
            visit(address)
        except Exception as error:
            report(f"FAILED {visit.__name__} {address}: {error!r}")


for machine in sys.argv[2:]:
    for function in (read_page, hold_websocket):
        threading.Thread(target=repeat, args=(function, machine)).start()
