"""Needs a PostgreSQL, as app.py does: python -m unittest"""

import unittest

from aiohttp.test_utils import TestClient, TestServer

from app import create_app


class Guestbook(unittest.IsolatedAsyncioTestCase):
    async def test_an_entry_is_shown_as_text(self) -> None:
        async with TestClient(TestServer(create_app())) as client:
            page = await client.post("/", data={"text": "Ann & Bob"})
            self.assertIn("<li>Ann &amp; Bob</li>", await page.text())
