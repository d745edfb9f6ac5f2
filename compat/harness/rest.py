"""HTTP requests to a node."""

import base64
import http.client
import json
import urllib.error
import urllib.parse
import urllib.request
from typing import Any, NamedTuple

from harness.waiting import TIMEOUT

# The status of a request that received no response.
NO_RESPONSE = 0

# Nodes listen on loopback, so proxies from the environment are ignored.
_opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Response(NamedTuple):
    status: int
    body: Any
    """Decoded JSON, the text if the body is not JSON, or `None` if it is empty."""


def basic_auth(key_and_secret: str) -> str:
    return "Basic " + base64.b64encode(key_and_secret.encode()).decode()


def quote(text: str) -> str:
    """Escapes a client identifier or a topic for use in a URL."""
    return urllib.parse.quote(text, safe="")


def request(url: str, authorization: str, method: str = "GET", body: Any = None) -> Response:
    """Sends one request. Errors are returned as responses."""
    data = None if body is None else json.dumps(body).encode()
    headers = {"content-type": "application/json", "authorization": authorization}
    try:
        with _opener.open(urllib.request.Request(url, data, headers, method=method), timeout=TIMEOUT) as response:
            status, content = response.status, response.read()
    except urllib.error.HTTPError as error:
        status, content = error.code, error.read()
    except (OSError, http.client.HTTPException) as error:
        return Response(NO_RESPONSE, repr(error))
    try:
        return Response(status, json.loads(content) if content else None)
    except ValueError:
        return Response(status, content.decode("utf-8", "replace"))
