"""Your customer's end: it checks the signature, and is down for the first two deliveries."""

import base64
import hmac
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

KEY = base64.b64decode(Path("secret").read_text().removeprefix("whsec_"))
answers = iter([503, 503])


class Hook(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        id, sent, signature = (self.headers[f"webhook-{name}"] for name in ("id", "timestamp", "signature"))
        wanted = base64.b64encode(hmac.digest(KEY, f"{id}.{sent}.".encode() + body, "sha256")).decode()
        genuine = hmac.compare_digest(signature, f"v1,{wanted}") and abs(time.time() - int(sent)) < 300
        status = next(answers, 204) if genuine else 401
        print(status, body.decode(), flush=True)
        self.send_response(status)
        self.end_headers()


server = HTTPServer(("127.0.0.1", 0), Hook)
Path("url").write_text(f"http://127.0.0.1:{server.server_port}/")
server.serve_forever()
