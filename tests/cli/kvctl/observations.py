"""Looks at members that are not there."""

from __future__ import annotations

import json
from functools import partial

from kvd.cli.kvctl.errors import EndpointFailed
from kvd.cli.kvctl.member_survey import MemberSurvey
from kvd.cli.kvctl.transport import EndpointResponse
from kvd.frontend.checks.member import Member
from kvd.frontend.checks.observations import Observation


def member(name, *, port=1, host="10.0.0.1", **more):
    given = {
        "member_id": f"a{name}",
        "name": name,
        "peer_urls": (f"http://{host}:{port + 1}",),
        "client_urls": (f"http://{host}:{port}",),
        "learner": False,
    }
    return Member(**(given | more))


def seen(name="m1", *, metrics=None, at=0.0, **more):
    """An answering member that is well; metrics as ``{"name{label=value}": number}``."""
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
    who = more.pop("member", None) or member(name)
    named = {_name(text): value for text, value in (metrics or {}).items()}
    return Observation(member=who, at_seconds=at, metrics=named, **(given | more))


def missing(name="m3", trouble="connection refused", **more):
    who = more.pop("member", None) or member(name)
    return Observation(member=who, at_seconds=0.0, trouble=trouble)


def _name(text):
    name, _, labels = text.partition("{")
    pairs = [pair.split("=") for pair in labels.rstrip("}").split(",") if pair]
    return name, tuple(sorted((label, value) for label, value in pairs))


def said(document, status=200, **headers):
    body = document if isinstance(document, bytes) else json.dumps(document).encode()
    return EndpointResponse("", status, headers, body)


class Cluster:
    """Answers by endpoint and target, in place of the real one."""

    def __init__(self, answers, *endpoints):
        self.answers = answers
        self.endpoints = endpoints

    def query_endpoint(self, url, target, body=None):
        answer = self.answers.get((url, target))
        if answer is None:
            raise EndpointFailed(url, f"{url}{target}: connection refused")
        return answer


class InTurn:
    """In place of threads: one job after the other, here and now."""

    def map(self, job, items):
        return list(map(job, items))

    def submit(self, job, *args):
        return partial(job, *args)


def survey(answers, *given):
    """A survey of members that give these answers, at 7 s by our clock."""
    return MemberSurvey(Cluster(answers, *given), InTurn(), clock=lambda: 7.0)
