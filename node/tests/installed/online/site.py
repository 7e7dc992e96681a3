"""A site for tests and benchmarks of the ingress. A page shows the headers of its request, unless it is one of these:

/bytes/N  has so many bytes
/hold     never responds
/broken   has the status 500
/close    closes the port, and leaves the process running

With $ONLY_HOST, /up responds only to that name.
"""

import asyncio
import os

server: asyncio.Server


async def respond(path: str, head: bytes) -> tuple[int, bytes]:
    if path.startswith("/bytes/"):
        return 200, bytes(int(path.split("/")[2]))
    if path == "/hold":
        await asyncio.Event().wait()
    if path == "/close":
        server.close()
    is_refused = path == "/up" and f"Host: {os.environ.get('ONLY_HOST', '')}".encode() not in head
    return 500 if path == "/broken" or is_refused else 200, head.replace(b"\r", b"")


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        while server.is_serving():
            head = await reader.readuntil(b"\r\n\r\n")
            status, body = await respond(head.split()[1].decode().split("?")[0], head)
            last = "" if server.is_serving() else "Connection: close\r\n"
            writer.write(f"HTTP/1.1 {status} -\r\n{last}Content-Length: {len(body)}\r\n\r\n".encode() + body)
            await writer.drain()
    except (OSError, EOFError):
        pass
    writer.close()


async def main() -> None:
    global server
    server = await asyncio.start_server(serve, "0.0.0.0", int(os.environ["PORT"]), backlog=4096)
    await asyncio.Event().wait()


asyncio.run(main())
