"""Builders and fakes for member observations, which need no running cluster."""

import json
from functools import partial

from kvd.cli.kvctl.apis.survey import MemberStatusCollector
from kvd.cli.kvctl.connection.failover import Cluster
from kvd.cli.kvctl.connection.transport import EndpointResponse
from kvd.cli.kvctl.errors import EndpointFailed
from kvd.health.member import Member
from kvd.health.observations import Observation
from kvd.net.endpoint import parse_endpoint


def make_member(name, *, port=1, host="10.0.0.1", **more):
    given = {
        "member_id": f"a{name}",
        "name": name,
        "peer_urls": (f"http://{host}:{port + 1}",),
        "client_urls": (f"http://{host}:{port}",),
        "learner": False,
    }
    return Member(**(given | more))


def healthy_observation(name="m1", *, metrics=None, at=0.0, **more):
    """
    Return an observation of a healthy member.

    Metrics are given as ``{"name{label=value}": number}``.
    """
    given = {
        "endpoint": f"http://{name}",
        "healthy": True,
        "state": "follower",
        "leader": "am1",
        "term": 3,
        "commit": 100,
        "applied": 100,
        "version": "3.4.23",
        "cluster_id": "c",
    }
    who = more.pop("member", None) or make_member(name)
    named = {_parse_metric_name(text): value for text, value in (metrics or {}).items()}
    return Observation(member=who, at_seconds=at, metrics=named, **(given | more))


def unreachable_observation(name="m3", problem="connection refused", **more):
    who = more.pop("member", None) or make_member(name)
    return Observation(member=who, at_seconds=0.0, problem=problem)


def _parse_metric_name(text):
    name, _, labels = text.partition("{")
    pairs = [pair.split("=") for pair in labels.rstrip("}").split(",") if pair]
    return name, tuple(sorted((label, value) for label, value in pairs))


def json_response(document, status=200, **headers):
    body = document if isinstance(document, bytes) else json.dumps(document).encode()
    return EndpointResponse("", status, headers, body)


class LookupTransport:
    """A fake transport that looks up responses by endpoint and request target."""

    auth = None

    def __init__(self, responses):
        self.responses = responses

    def send(self, endpoint, request, _deadline):
        url = endpoint.url
        if not any(known == url for known, _ in self.responses):
            raise EndpointFailed(url, f"{url}{request.target}: connection refused")
        missing = json_response(b"404 page not found", 404)
        response = self.responses.get((url, request.target), missing)
        if isinstance(response, Exception):
            raise response
        return response

    def close_idle_connections(self, url):
        pass


class SynchronousJobs:
    """A fake job pool that runs jobs synchronously."""

    def map(self, job, items):
        return list(map(job, items))

    def submit(self, job, *args):
        return partial(job, *args)


def make_survey(responses, *given):
    """Return a survey of a fake cluster with these responses, with the clock at 7 s."""
    endpoints = [parse_endpoint(url) for url in given]
    cluster = Cluster(
        endpoints, LookupTransport(responses), total_seconds=5, shuffle=list
    )
    return MemberStatusCollector(cluster, SynchronousJobs(), clock=lambda: 7.0)
