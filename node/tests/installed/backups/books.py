"""`write` moves money between the accounts of a SQLite database for ever. `check` prints the number of moves."""

import random
import sqlite3
import sys
import time

ACCOUNTS = 2000


def write(books: sqlite3.Connection) -> None:
    books.execute("create table if not exists accounts (id integer primary key, balance int, moves int, filler blob)")
    with books:
        rows = [(number,) for number in range(ACCOUNTS)]
        books.executemany("insert or ignore into accounts values (?, 0, 0, randomblob(1000))", rows)
    while True:
        with books:
            for amount in (7, -7):
                move = "update accounts set balance = balance + ?, moves = moves + 1 where id = ?"
                books.execute(move, (amount, random.randrange(ACCOUNTS)))
        time.sleep(0.01)


def check(books: sqlite3.Connection) -> None:
    assert books.execute("pragma integrity_check").fetchone() == ("ok",)
    count, balance, moves = books.execute("select count(*), sum(balance), sum(moves) from accounts").fetchone()
    assert (count, balance) == (ACCOUNTS, 0), (count, balance)
    print(moves)


{"write": write, "check": check}[sys.argv[1]](sqlite3.connect("/books/books.db", timeout=60))
