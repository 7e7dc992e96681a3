"""A collector for tests: it decodes OTLP with OpenTelemetry's own messages, and prints each request as a line of JSON.

    collector.py ADDRESS TOKEN
"""

import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from google.protobuf.json_format import MessageToJson  # type: ignore[import]
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest

OUTPUT = threading.Lock()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path != "/v1/logs":
            self.respond(404)
        elif self.headers["Authorization"] != f"Bearer {sys.argv[2]}":
            self.respond(401)
        else:
            line = MessageToJson(ExportLogsServiceRequest.FromString(body), indent=None)
            with OUTPUT:
                print(line, flush=True)
            self.respond(200)

    def respond(self, status: int) -> None:
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass


ThreadingHTTPServer((sys.argv[1], 4318), Handler).serve_forever()
