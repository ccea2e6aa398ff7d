"""A client for the HTTP API of a cluster. It needs only Python's standard library.

GET /v1/openapi.json of a member describes everything else that the API can do.
"""

import contextlib
import datetime
import http.client
import json
import os
import re
import ssl
import time
import urllib.error
import urllib.request
import uuid
from urllib.parse import quote

ATTEMPT = 10  # seconds; a member answers within 5
PATIENCE = 30  # seconds for all attempts of a call


class Problem(Exception):
    """An error of the API. Its code does not change between versions."""

    def __init__(self, code, detail, unknown_outcome=False, expired=False, **_):
        super().__init__(f"{code}: {detail}")
        self.code = code
        self.unknown_outcome = unknown_outcome  # the call may have taken effect
        self.expired = expired  # a repeat cannot find out any more

    @staticmethod
    def of(error):
        """Returns the Problem for an HTTPError, which may come from a proxy."""
        try:
            return Problem(**json.load(error))
        except (ValueError, TypeError, OSError, http.client.HTTPException):
            if error.code >= 500:  # a member may have got the request
                return Problem("unknown-outcome", str(error), unknown_outcome=True)
            return Problem("overloaded" if error.code == 429 else "bad-request", str(error))

    def may_pass(self):
        return not self.expired and (self.unknown_outcome or self.code in ("unavailable", "closed"))


class Cluster:
    def __init__(self, addresses, token="", tls=None):
        """The addresses are those of some members, as host:port. tls is an ssl.SSLContext, or None for plain HTTP."""
        self.bases = [("https://" if tls else "http://") + a for a in addresses]
        self.headers = {"Authorization": "Bearer " + token} if token else {}
        self.http = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))

    @contextlib.contextmanager
    def _open(self, verb, path, body=None, headers={}):
        """Opens the answer of one member. If it cannot serve the request, the next one goes to another member."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.bases[0] + path, data, {**self.headers, **headers}, method=verb)
        try:
            with self.http.open(request, timeout=ATTEMPT) as answer:
                yield answer
        except urllib.error.HTTPError as e:
            if e.code >= 500:  # this member may be closing, or cut off from the others
                self.bases.append(self.bases.pop(0))
            raise Problem.of(e) from None
        except (OSError, http.client.HTTPException) as e:
            self.bases.append(self.bases.pop(0))
            if isinstance(getattr(e, "reason", None), (ConnectionRefusedError, ssl.SSLCertVerificationError)):
                raise Problem("unavailable", str(e)) from e
            raise Problem("unknown-outcome", str(e), unknown_outcome=True) from e

    def read(self, type, key, method, message=None):
        """Calls a method that changes nothing."""
        return self._repeat("GET" if message is None else "POST", type, key, method, message, {})

    def call(self, type, key, method, message):
        """Calls a method that changes something. It takes effect once, because all attempts have the same id."""
        return self._repeat("POST", type, key, method, message, {"Idempotency-Key": str(uuid.uuid4())})

    def _repeat(self, verb, type, key, method, message, headers):
        # The key is not in the path, where a proxy could take a//b for a/b.
        path = "/v1/actors/{}/{}?key={}".format(*(quote(x, safe="") for x in (type, method, key)))
        began, unclear = time.monotonic(), False  # unclear: an attempt may have taken effect
        while True:
            passed = time.monotonic() - began
            try:
                with self._open(verb, path, message, headers) as answer:
                    return json.load(answer)
            except Problem as p:
                unclear = unclear or p.unknown_outcome
                if not p.may_pass() or passed > PATIENCE:
                    p.unknown_outcome = unclear and p.code not in ("handler-failed", "not-found", "stamp-mismatch", "duplicate")
                    raise
            time.sleep(0.05)

    def events(self, after=0):
        """Yields what happens in the cluster, and waits for more. These are server-sent events."""
        latest, heard = None, time.monotonic()
        while True:
            resumed = latest  # each process numbers the events anew, so their times say where to go on
            try:
                with self._open("GET", f"/v1/events?after={0 if resumed else after}") as feed:
                    for line in feed:
                        if line.startswith(b"data: ") and line.endswith(b"\n"):
                            event = json.loads(line[len("data: "):])
                            at = _parse_time(event["at"])
                            if not resumed or at > resumed:
                                latest = max(at, latest or at)
                                yield event
                        heard = time.monotonic()
                    raise ConnectionResetError("the stream has ended")
            except Problem as p:
                if not p.may_pass() or time.monotonic() - heard > PATIENCE:
                    raise
            time.sleep(0.05)


def _parse_time(text):
    """Returns a time of the API as a value that can be compared. A datetime alone would drop the nanoseconds."""
    seconds, fraction, zone = re.fullmatch(r"(.{19})(\.\d+)?(.+)", text).groups("0")
    return datetime.datetime.strptime(seconds + zone.replace("Z", "+0000").replace(":", ""), "%Y-%m-%dT%H:%M:%S%z"), float(fraction)


def from_environment():
    """Returns the cluster that the command `cluster` would ask, with the same variables."""
    env, tls = os.environ.get, None
    if env("CLUSTER_CA_FILE"):
        tls = ssl.create_default_context(cafile=env("CLUSTER_CA_FILE"))
        if env("CLUSTER_CERT_FILE"):
            tls.load_cert_chain(env("CLUSTER_CERT_FILE"), env("CLUSTER_KEY_FILE"))
    token = env("CLUSTER_TOKEN", "")
    if env("CLUSTER_TOKEN_FILE"):
        with open(env("CLUSTER_TOKEN_FILE")) as file:
            token = file.read().strip()
    return Cluster(env("CLUSTER_HTTP_ADDR", "127.0.0.1:8620").split(","), token, tls)


if __name__ == "__main__":
    cluster = from_environment()
    cluster.call("kv", "greeting", "put", {"value": "hello"})
    print("greeting is", cluster.read("kv", "greeting", "get")["value"])
    print("visits:", cluster.call("counter", "visits", "add", {"delta": 5})["sum"])
    try:
        cluster.read("kv", "nothing", "get")
    except Problem as p:
        print("nothing has the problem", p.code)
    for event in cluster.events():
        print("event", event["seq"], event["text"])
        break
