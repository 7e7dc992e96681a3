"""Both ends of the probes. `serve` is the host outside, and each other argument names a call to it."""

import errno
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Callable

HOST = "198.51.100.2"
OPEN_PORT = 7000
CLOSED_PORT = 7001
DNS_PORT = 53
PATIENCE = 60.0


def respond(caller: socket.socket, address: str, port: int) -> None:
    with caller:
        request = caller.recv(100)
        if request == b"source":
            caller.sendall(address.encode())
        elif request == b"reset":
            caller.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        elif request == b"vanish":
            caller.sendall(b"!")
            chain = f"chain input {{ type filter hook input priority 0; tcp sport {port} drop; }}"
            subprocess.run(["nft", f"table ip test {{ {chain}; }}"], check=True)
            threading.Event().wait()
        elif not caller.recv(1):
            caller.sendall(b"a response after the end of the request")


def resolve(query: bytes) -> bytes:
    """Gives every name one address."""
    question = query[12 : query.index(0, 12) + 5]
    record = struct.pack("!HHHIH", 0xC00C, 1, 1, 60, 4) + socket.inet_aton("203.0.113.9")
    return query[:2] + struct.pack("!5H", 0x8180, 1, 1, 0, 0) + question + record


def serve_datagrams(server: socket.socket, reply: Callable[[bytes], bytes]) -> None:
    while True:
        request, caller = server.recvfrom(1 << 16)
        server.sendto(reply(request), caller)


def serve() -> None:
    for port, reply in [(OPEN_PORT, bytes), (DNS_PORT, resolve)]:
        server = socket.socket(type=socket.SOCK_DGRAM)
        server.bind((HOST, port))
        threading.Thread(target=serve_datagrams, args=[server, reply]).start()
    listener = socket.create_server((HOST, OPEN_PORT))
    while True:
        caller, source = listener.accept()
        threading.Thread(target=respond, args=[caller, *source]).start()


def ask(request: bytes, host: str = HOST, port: int = OPEN_PORT) -> str:
    with socket.create_connection((host, port), PATIENCE) as server:
        server.sendall(request)
        if request == b"half-close":
            server.shutdown(socket.SHUT_WR)
        return server.recv(100).decode() or "a clean end"


def send_datagrams(port: int) -> str:
    """Returns the lengths of the replies."""
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.settimeout(PATIENCE)
    server.connect((HOST, port))
    lengths = []
    for length in (0, 1, 1400):
        server.send(bytes(length))
        lengths.append(str(len(server.recv(1 << 16))))
    return " ".join(lengths)


def wait_for_lost_server() -> str:
    """The keep-alive of this socket gives up after 3 s."""
    server = socket.create_connection((HOST, OPEN_PORT), PATIENCE)
    server.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL):
        server.setsockopt(socket.IPPROTO_TCP, option, 1)
    server.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 2)
    server.sendall(b"vanish")
    server.recv(1)
    server.settimeout(15)
    return server.recv(1).decode() or "a clean end"


COMMANDS: dict[str, Callable[[], str | None]] = {
    "serve": serve,
    "closed-port": lambda: ask(b"?", port=CLOSED_PORT),
    "no-route": lambda: ask(b"?", host="203.0.113.1"),
    "no-host": lambda: ask(b"?", host="198.51.100.3"),
    "source": lambda: ask(b"source"),
    "half-close": lambda: ask(b"half-close"),
    "reset": lambda: ask(b"reset"),
    "datagrams": lambda: send_datagrams(OPEN_PORT),
    "closed-udp-port": lambda: send_datagrams(CLOSED_PORT),
    "keep-alive": wait_for_lost_server,
}

try:
    print(COMMANDS[sys.argv[1]]())
except OSError as error:
    print(errno.errorcode[error.errno] if error.errno else "still waits")
