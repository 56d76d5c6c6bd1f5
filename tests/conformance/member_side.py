"""
Normalizes member IDs, so that membership changes on two servers can be compared.

In a request target, ``<new-1>`` stands for the first member added through that server.
In responses, IDs are replaced with the same placeholders. Member lists are sorted by
their text, because the servers order them by ID.
"""

import json
import re
import time

import attrs

from tests.conformance.normalization import NormalizedResponse
from tests.conformance.rows import JsonStep
from tests.conformance.side_by_side import ComparedServer
from tests.conformance.wire import WireResponse

FORGOTTEN_SECONDS = 5.0
_NEW = re.compile(r"<new-(\d+)>")
_LISTING = re.compile(r'\{"members":\[.*\]\}')


class MemberSide(ComparedServer):
    """
    A server under comparison whose members change.

    :ivar added: the member IDs that this server assigned, in order.
    :ivar forgets: True if the server may drop a change while an earlier one is still
        being applied, as etcd does. The request is then retried.
    """

    def __init__(self, port: int, names: dict[str, str] | None = None) -> None:
        super().__init__(port, names)
        self.added: list[str] = []
        self.forgets = False

    def exchange(self, data: bytes, *, head: bool = False) -> WireResponse:
        started = time.monotonic()
        response = super().exchange(data, head=head)
        timed_out = (
            response.code == 500 and time.monotonic() - started > FORGOTTEN_SECONDS
        )
        if self.forgets and timed_out:
            return super().exchange(data, head=head)
        return response

    def _request(
        self, method: str, target: str, form: str | None = None, *, user: str = ""
    ) -> NormalizedResponse:
        return super()._request(method, self._with_ids(target), form, user=user)

    def _json(self, step: JsonStep) -> NormalizedResponse:
        return super()._json(attrs.evolve(step, target=self._with_ids(step.target)))

    def add(self, *peer_urls: str) -> str:
        """Add a member and return its ID, without comparing the response."""
        body = json.dumps({"peerURLs": peer_urls}).encode()
        response = self.exchange(JsonStep("POST", "/v2/members", body).request)
        self._record_added_member(response)
        return self.added[-1]

    def _with_ids(self, target: str) -> str:
        return _NEW.sub(lambda found: self.added[int(found[1]) - 1], target)

    def _normalize(
        self, response: WireResponse, now: float, *, sorted_nodes: bool
    ) -> NormalizedResponse:
        self._record_added_member(response)
        seen = super()._normalize(response, now, sorted_nodes=sorted_nodes)
        return seen._replace(text=_LISTING.sub(_sort_members, seen.text))

    def _record_added_member(self, response: WireResponse) -> None:
        if response.code == 201 and b'"peerURLs"' in response.body:
            self.added.append(json.loads(response.body)["id"])
            self._names[self.added[-1]] = f"<new-{len(self.added)}>"


def _sort_members(found: re.Match[str]) -> str:
    members = json.loads(found[0])["members"]
    return str(sorted(json.dumps(member) for member in members))
