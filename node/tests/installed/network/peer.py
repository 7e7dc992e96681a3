"""Both ends of the calls that the tests of the network make, and their eavesdropper.

serve PORT...        returns each request on these TCP and UDP ports
tcp|udp HOST:PORT    sends standard input, and fails unless it returns
reach HOST:PORT      prints which of the further arguments get through: TCP, UDP or ping
forge HOST:PORT      sends a SYN with each of the further arguments as its source
capture ADDRESS...   prints each marked string in the packets between these addresses
"""

import re
import socket
import struct
import sys
import threading
from collections.abc import Callable

Address = tuple[str, int]
PATIENCE = 2.0
ALL_PROTOCOLS = 3


def serve_tcp(port: int) -> None:
    server = socket.create_server(("", port))
    while True:
        threading.Thread(target=respond, args=[server.accept()[0]], daemon=True).start()


def respond(caller: socket.socket) -> None:
    with caller:
        request = caller.recv(4096)
        caller.sendall(b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(request), request))


def serve_udp(port: int) -> None:
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(("", port))
    while True:
        server.sendto(*server.recvfrom(4096))


def returns(caller: socket.socket, to: Address, sent: bytes, expected: bytes) -> bool:
    with caller:
        caller.settimeout(PATIENCE)
        try:
            caller.connect(to)
            caller.send(sent)
            return expected in caller.recv(4096)
        except OSError:
            return False


def by_tcp(to: Address, text: bytes) -> bool:
    return returns(socket.socket(), to, text, text)


def by_udp(to: Address, text: bytes) -> bool:
    return returns(socket.socket(type=socket.SOCK_DGRAM), to, text, text)


def by_ping(to: Address, text: bytes) -> bool:
    pinger = socket.socket(type=socket.SOCK_DGRAM, proto=socket.IPPROTO_ICMP)
    return returns(pinger, to, struct.pack("!B7x", 8) + text, text)


def checksum(data: bytes) -> bytes:
    total: int = sum(struct.unpack(f"!{len(data) // 2}H", data))
    return struct.pack("!H", -total % 0xFFFF)


def forge(to: Address, source: str) -> None:
    ends = socket.inet_aton(source) + socket.inet_aton(to[0])
    head = struct.pack("!HHIIBBH", 4444, to[1], 1, 0, 5 << 4, 2, 1000)
    syn = head + checksum(ends + struct.pack("!HH", socket.IPPROTO_TCP, 20) + head) + bytes(2)
    ip = struct.pack("!BBHIBBH", 0x45, 0, 40, 0, 64, socket.IPPROTO_TCP, 0) + ends
    socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_RAW).sendto(ip + syn, to)


def capture(addresses: list[str]) -> None:
    between = {socket.inet_aton(address) for address in addresses}
    packets = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ALL_PROTOCOLS))
    packets.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 26)
    print("listening", file=sys.stderr, flush=True)
    while True:
        packet = packets.recv(1 << 17)
        if {packet[12:16], packet[16:20]} <= between:
            for mark in re.findall(rb"marked-([a-z-]+)-end", packet):
                print(mark.decode(), flush=True)


def main(command: str, arguments: list[str]) -> bool:
    if command == "capture":
        capture(arguments)
    if command == "serve":
        for port in arguments:
            for server in (serve_tcp, serve_udp):
                threading.Thread(target=server, args=[int(port)], daemon=True).start()
        threading.Event().wait()
    host, port = arguments[0].split(":")
    to = (host, int(port))
    callers: dict[str, Callable[[Address, bytes], bool]] = {"TCP": by_tcp, "UDP": by_udp, "ping": by_ping}
    if command == "forge":
        for source in arguments[1:]:
            forge(to, source)
    elif command == "reach":
        print(", ".join(name for name in arguments[1:] if callers[name](to, b"anybody there?")) or "no")
    else:
        return callers[command.upper()](to, sys.stdin.buffer.read())
    return True


sys.exit(not main(sys.argv[1], sys.argv[2:]))
