"""A guestbook in PostgreSQL. The variables PGHOST, PGUSER and PGPASSWORD or PGPASSWORD_FILE name the database.

GET /        shows the entries, and a form
POST /       adds the field `text` as an entry
GET /count   is a WebSocket that responds to each message with the number of entries
GET /health  needs no database, so that its outage restarts no instance
"""

import html
import os
from collections.abc import AsyncIterator
from pathlib import Path
from weakref import WeakSet

import asyncpg
from aiohttp import WSCloseCode, web

PAGE = """<!doctype html>
<html lang="en">
<title>Guestbook</title>
<h1>Guestbook</h1>
<form method="post"><label>Your entry <input name="text" required></label> <button>Sign</button></form>
<ul>
{entries}</ul>
"""
# Instances start at the same time, so they take a lock.
SCHEMA = """
select pg_advisory_xact_lock(1);
create table if not exists entries (id serial primary key, text text not null);
"""


async def show(request: web.Request) -> web.Response:
    rows = await request.app["db"].fetch("select text from entries order by id")
    entries = "".join(f"<li>{html.escape(row['text'])}</li>\n" for row in rows)
    return web.Response(text=PAGE.format(entries=entries), content_type="text/html")


async def sign(request: web.Request) -> web.Response:
    text = (await request.post()).get("text")
    if not isinstance(text, str) or not text:
        raise web.HTTPBadRequest(text="the field text is missing")
    await request.app["db"].execute("insert into entries (text) values ($1)", text)
    raise web.HTTPSeeOther("/")


async def count(request: web.Request) -> web.WebSocketResponse:
    socket = web.WebSocketResponse()
    await socket.prepare(request)
    request.app["sockets"].add(socket)
    async for _ in socket:
        await socket.send_json(await request.app["db"].fetchval("select count(*) from entries"))
    return socket


async def health(_: web.Request) -> web.Response:
    return web.Response()


async def database(app: web.Application) -> AsyncIterator[None]:
    file = os.environ.get("PGPASSWORD_FILE")
    password = Path(file).read_text() if file else None
    async with asyncpg.create_pool(password=password, min_size=1, timeout=20, command_timeout=20) as app["db"]:
        await app["db"].execute(SCHEMA)
        yield


async def close_sockets(app: web.Application) -> None:
    for socket in list(app["sockets"]):
        await socket.close(code=WSCloseCode.GOING_AWAY)


def create_app() -> web.Application:
    app = web.Application()
    app["sockets"] = WeakSet()
    app.cleanup_ctx.append(database)
    app.on_shutdown.append(close_sockets)
    app.add_routes([web.get("/", show), web.post("/", sign), web.get("/count", count), web.get("/health", health)])
    return app


if __name__ == "__main__":
    web.run_app(create_app(), port=8000)
