"""The programs of the monitoring tests.

    programs.py serve             a site, which is slow while /run/shared/slow exists, and ends when /run/shared/crash does
    programs.py count LINES RATE  prints numbered lines, so many a second, once /run/shared/go exists
"""

import os
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if os.path.exists("/run/shared/slow"):
            print("the query took 1.5 s: no index on orders.customer", flush=True)
            time.sleep(1.5)
        self.send_response(500 if self.path == "/error" else 200)
        self.end_headers()


def serve() -> None:
    with open("/run/secrets/password") as secret:
        print("the password is", secret.read(), flush=True)
    if not os.path.exists("/run/shared/crash"):
        threading.Thread(target=ThreadingHTTPServer(("", 8000), Handler).serve_forever, daemon=True).start()
    while not os.path.exists("/run/shared/crash"):
        time.sleep(0.2)
    sys.exit("cannot read the configuration")


def count(lines: int, rate: int) -> None:
    while not os.path.exists("/run/shared/go"):
        time.sleep(0.2)
    begun = time.monotonic()
    for number in range(1, lines + 1):
        print(f"numbered {number} of a line that is about as long as those of an access log are")
        if number % 100 == 0:
            sys.stdout.flush()
            time.sleep(max(0, begun + number / rate - time.monotonic()))
    print("counted", flush=True)
    threading.Event().wait()


if sys.argv[1] == "serve":
    serve()
else:
    count(int(sys.argv[2]), int(sys.argv[3]))
