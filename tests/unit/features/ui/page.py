"""Test helper: a member's web UI on an in-memory client port."""

import json
from urllib.parse import quote, urlencode

from kvd.base.histogram import Peak
from kvd.features.ui.service import WebUi
from kvd.store.mvcc.results import ApplyResult
from kvd.store.protobuf.messages import PutRequest, Request
from kvd.store.v2.commands import Command, Op, encode_command
from kvd.store.v2.events import Event
from tests.support.client_port import NOW_NS, ParsedResponse, Port
from tests.unit.frontend.v2.accounts import basic_auth_header
from tests.unit.replica.node.fakes import report_free_space


def as_user(user):
    """Return the options of ``UiPort.api`` that log in as a user."""
    return {"headers": f"{basic_auth_header(user)}\r\n"}


def add_page(port: Port) -> None:
    """Attach a web UI to a port, without starting metric sampling."""
    report_free_space(port.node.disk_space, 1 << 30)
    page = WebUi(
        member=port.site.member,
        port=lambda: port.site,
        metrics=dict,
        sync=Peak,
        loop_lag=Peak(),
    )
    port.ui = page


class UiPort(Port):
    """An in-memory client port with a web UI. Accepts any ``Config`` option."""

    def __init__(self, *, is_open: bool = True, **options: object) -> None:
        super().__init__(is_open=is_open, **options)
        add_page(self)

    def get(self, target: str, headers: str = "") -> ParsedResponse:
        return self.request("GET", target, headers=headers)

    def put(self, path: str, value: str | bytes, ttl: int | None = None) -> None:
        """Write a v2 key through the HTTP API."""
        fields = {"value": value} | ({} if ttl is None else {"ttl": ttl})
        response = self.request(
            "PUT", f"/v2/keys{quote(path, errors='surrogateescape')}", urlencode(fields)
        )
        assert response.status in {200, 201}, response

    def put_v3(self, key: str, value: str | bytes, lease: int = 0) -> None:
        """Write a key of the v3 store."""
        put = PutRequest(
            key=key.encode("utf-8", "surrogateescape"),
            value=value.encode() if isinstance(value, str) else value,
            lease=lease,
        )
        body = Request(put=put).SerializeToString()
        assert isinstance(
            self.v3.apply(index=1, time_ns=NOW_NS, body=body), ApplyResult
        )

    def put_now(self, path: str, value: str) -> None:
        """Write a v2 key directly to the store, which is faster than HTTP."""
        self._apply(Command(Op.SET, path, value.encode()))

    def delete_now(self, path: str) -> None:
        self._apply(Command(Op.DELETE, path))

    def _apply(self, command: Command) -> None:
        body = encode_command(command)
        event = self.v2.apply(index=1, time_ns=self.wall_time_ns(), body=body)
        assert isinstance(event, Event)

    def request_api(
        self, name: str, *, headers: str = "", **params: object
    ) -> ParsedResponse:
        """Request an API endpoint. Pass the ``for`` parameter as ``for_``."""
        query = urlencode(
            {key.rstrip("_"): value for key, value in params.items()},
            errors="surrogateescape",
            quote_via=quote,
        )
        return self.get(f"/ui/api/{name}?{query}", headers)

    def api(self, name: str, *, headers: str = "", **params: object) -> object:
        """Request an API endpoint, assert status 200, and return the parsed JSON."""
        response = self.request_api(name, headers=headers, **params)
        assert response.status == 200, response
        return json.loads(response.body)
