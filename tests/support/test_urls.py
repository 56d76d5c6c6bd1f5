"""The helper with which the tests open URLs."""

import gc
import warnings
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from urllib.error import HTTPError

import pytest

from tests.support.servers import HOST
from tests.support.urls import open_url


class Unavailable(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_error(503, explain="no leader")


def test_error_has_its_body_and_need_not_be_closed():
    with HTTPServer((HOST, 0), Unavailable) as server:
        thread = Thread(target=server.handle_request)
        thread.start()
        with pytest.raises(HTTPError, match="503") as caught:
            open_url(f"http://{HOST}:{server.server_port}")
        thread.join()

    assert b"no leader" in caught.value.read()
    with warnings.catch_warnings(record=True) as leaks:
        warnings.simplefilter("always", ResourceWarning)
        del caught
        gc.collect()
    assert not leaks
