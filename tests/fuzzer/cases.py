"""
Generates and mutates cases, and encodes their requests.

A case is JSON: a number of connections, and a list of steps that each of them takes.
It may also have a crowd of well-behaved clients, which arrives after the last step.
The generator knows the API's schema, the HTTP frames and the keys in the store. It
knows no attack: any request can be repeated, and interrupted at any stage, and sizes
and counts range over orders of magnitude.

A message is a list of ``[field, repetitions, value]``. A value is a number, a message,
or a text ``{"prefix", "size", "unique"}``. A field that is a number is unknown to the
schema.
"""

import base64
import copy
import gzip
import json
from collections.abc import Iterator
from random import Random
from urllib.parse import quote

from kvd.frontend.v3.gateway import handler as gateway
from kvd.store.protobuf.messages import METHODS
from kvd.store.protobuf.wire import varint
from tests.fuzzer.member import BUDGET_BYTES

MESSAGE_BYTES_MAX = 3 << 20  # a little more than the member accepts over gRPC
STEPS_MAX = 8
STAGES = ("headers", "part", "body", "end")
"""How much of a request has been sent. In HTTP/1, ``body`` lacks the last byte."""

# A client that may change the membership can stop a single member by design.
_METHODS = [path for path, item in METHODS.items() if "members" not in item.traits]
_SERVICES = sorted({path.rpartition("/")[0] for path in _METHODS})
# Services that touch keys have most of the code, and get most of the cases.
_SERVICE_WEIGHTS = [
    {"KV": 12, "Watch": 4, "Lease": 2}.get(name.rpartition(".")[2], 1)
    for name in _SERVICES
]
_GATEWAY_PATHS = {method.path: path for path, method in gateway._METHODS.items()}
_PREFIXES = ("", "\0", "a", "b", "c", "d", "e", "z")  # see ``runner.STORE``
V2_PATHS = ("/v2/stats/store", "/v2/members", "/v2/auth/users", "/metrics", "/health")
_V2_FLAGS = ("recursive", "sorted", "wait", "dir", "quorum", "stream", "refresh")
_V2_NUMBERS = ("ttl", "waitIndex", "prevIndex")


def _scale(random: Random, limit: int) -> int:
    """Return a log-uniform number from 1 to ``limit``."""
    return round(limit ** random.random())


def _sometimes(random: Random, chance: float, limit: int, usual: int = 0) -> int:
    return _scale(random, limit) if random.random() < chance else usual


# -- Messages --------------------------------------------------------------------------


def _text(random: Random) -> dict:
    return {
        "prefix": random.choice(_PREFIXES),
        "size": _sometimes(random, 0.2, MESSAGE_BYTES_MAX),
        "unique": random.random() < 0.2,
    }


def _field(random: Random, field, depth: int) -> list:
    if field.message_type is not None:
        value = _message(random, field.message_type, depth + 1)
    elif field.type in (field.TYPE_BYTES, field.TYPE_STRING):
        value = _text(random)
    elif field.type == field.TYPE_BOOL:
        value = 1
    elif field.type == field.TYPE_ENUM:
        value = random.choice(field.enum_type.values).number
    else:
        value = random.choice((1, 1, 2, -1, _scale(random, 1 << 10), 1 << 30))
    chance = 0.6 if _is_repeated(field) else 0.02
    return [field.name, _sometimes(random, chance, 1 << 11, 1), value]


def _is_repeated(field) -> bool:
    if hasattr(field, "is_repeated"):
        return field.is_repeated
    return field.label == field.LABEL_REPEATED


def _unknown_field(random: Random) -> list:
    value = {"prefix": "", "size": _scale(random, MESSAGE_BYTES_MAX), "unique": False}
    return [99, _sometimes(random, 0.2, 1 << 16, 1), value]


def _message(random: Random, descriptor, depth: int = 0) -> list:
    if depth > 5:
        return []
    chosen = [random.choice(group.fields) for group in descriptor.oneofs]
    for field in descriptor.fields:
        is_scalar = field.message_type is None and field.type != field.TYPE_BYTES
        chance = 0.9 if field.number == 1 else 0.2 if is_scalar else 0.5
        if field.containing_oneof is None and random.random() < chance:
            chosen.append(field)
    message = [_field(random, field, depth) for field in chosen]
    if random.random() < 0.15:
        message.append(_unknown_field(random))
    return message


def _mutate_message(random: Random, descriptor, message: list) -> None:
    """Add, remove, repeat or change one field, at any depth."""
    if not message or random.random() < 0.2:
        if descriptor.fields and random.random() < 0.8:
            message.append(_field(random, random.choice(descriptor.fields), 2))
        else:
            message.append(_unknown_field(random))
        return
    entry = random.choice(message)
    field, choice = descriptor.fields_by_name.get(entry[0]), random.random()
    if choice < 0.15:
        message.remove(entry)
    elif choice < 0.35:
        entry[1] = _rescale(random, entry[1], 1 << 16)
    elif isinstance(entry[2], list):
        _mutate_message(random, field.message_type, entry[2])
    elif isinstance(entry[2], dict) and (field is None or choice < 0.6):
        entry[2]["size"] = _rescale(random, entry[2]["size"], MESSAGE_BYTES_MAX)
    else:
        entry[2] = _field(random, field, 2)[2]


def _enlarge_message(random: Random, descriptor, message: list) -> None:
    """Multiply the repetitions of one field, preferring those declared as repeated."""
    lists = [field for field in descriptor.fields if _is_repeated(field)]
    if lists:
        field = random.choice(lists)
        if all(entry[0] != field.name for entry in message):
            message.append(_field(random, field, 2))
        message = [entry for entry in message if entry[0] == field.name]
    if message:
        entry = random.choice(message)
        entry[1] = min(entry[1] * 2 * _scale(random, 32), 1 << 16)


def _rescale(random: Random, number: int, limit: int) -> int:
    factor = random.choice((0.1, 0.5, 0.9, 1.2, 2, 4, 16))
    return min(max(round(number * factor), 1), limit)


class Encoder:
    """
    Encodes requests. Repetitions stop when a message exceeds ``MESSAGE_BYTES_MAX``.

    :ivar serial: the number of unique texts so far.
    """

    def __init__(self) -> None:
        self.serial = 0

    def text(self, value: dict) -> bytes:
        text = value["prefix"].encode()
        if value["unique"]:
            self.serial += 1
            text += b"%07d" % self.serial
        return text.ljust(value["size"], b"x")

    def _repeat(self, count: int, encode) -> list[bytes]:
        serial, parts = self.serial, [encode()]
        count = min(count, 1 + MESSAGE_BYTES_MAX // (len(parts[0]) + 1))
        if serial == self.serial:
            return parts * count
        count = min(count, 1 + 5000 // (self.serial - serial))  # these are slow
        return parts + [encode() for _ in range(count - 1)]

    def protobuf(self, descriptor, message: list) -> bytes:
        def encode() -> bytes:
            number = name if field is None else field.number
            if isinstance(value, int):
                return varint(number << 3) + varint(value % (1 << 64))
            if isinstance(value, list):
                content = self.protobuf(field.message_type, value)
            else:
                content = self.text(value)
            return varint(number << 3 | 2) + varint(len(content)) + content

        parts = []
        for name, count, value in message:  # noqa: B007 -- used by ``encode``
            field = descriptor.fields_by_name.get(name)
            parts += self._repeat(count, encode)
        return b"".join(parts)

    def json(self, descriptor, message: list) -> bytes:
        def encode() -> bytes:
            if isinstance(value, list):
                return self.json(field.message_type, value)
            if isinstance(value, dict):
                return b'"%s"' % base64.b64encode(self.text(value))
            return b"true" if field.type == field.TYPE_BOOL else b"%d" % value

        members = []
        for name, count, value in message:  # noqa: B007 -- used by ``encode``
            field = descriptor.fields_by_name.get(name)
            key, values = json.dumps(str(name)).encode(), self._repeat(count, encode)
            if field is None or _is_repeated(field):
                values = [b"[%s]" % b",".join(values)]
            members += [b"%s:%s" % (key, item) for item in values]
        return b"{%s}" % b",".join(members)

    def request(self, step: dict) -> tuple[str, str, str, bytes]:
        """Return the method, target, content type and body of a step's request."""
        if step["api"] == "v2":
            return self._v2_request(step)
        method = METHODS[step["method"]]
        descriptor = method.request.DESCRIPTOR

        def encode() -> bytes:
            if is_json:
                return self.json(descriptor, step["message"])
            message = self.protobuf(descriptor, step["message"])
            if is_gzip := step.get("gzip", False):
                message = gzip.compress(message, 1, mtime=0)
            return bytes((is_gzip,)) + len(message).to_bytes(4) + message

        is_json = step["api"] == "gateway" and method.path in _GATEWAY_PATHS
        count = step["messages"] if method.client_streams else 1
        body = b"".join(self._repeat(count, encode))
        if is_json:
            return "POST", f"/v3/{_GATEWAY_PATHS[method.path]}", "text/json", body
        return "POST", method.path, "application/grpc", body

    def _v2_request(self, step: dict) -> tuple[str, str, str, bytes]:
        key = quote(self.text(step["key"])[: 1 << 16].replace(b"\0", b""))
        if step["key"]["unique"]:
            key = f"{key[:1]}/{key[1:]}"
        path = step["path"] or "/v2/keys/" + key + "/x" * step["depth"]
        query = [f"{name}={value}" for name, value in step["query"].items()]
        body = b""
        if step["verb"] in ("PUT", "POST"):
            body = b"value=" + step["filler"].encode() * step["value"]
        target = f"{path}?{'&'.join(query)}"
        return step["verb"], target, "application/x-www-form-urlencoded", body


# -- Steps -----------------------------------------------------------------------------


def _choice(*values):
    return lambda random: random.choice(values)


def _v2_query(random: Random) -> dict:
    query = {name: "true" for name in _V2_FLAGS if random.random() < 0.15}
    query.update(
        {name: _scale(random, 1 << 12) for name in _V2_NUMBERS if random.random() < 0.1}
    )
    return query


def _method(random: Random) -> str:
    (service,) = random.choices(_SERVICES, _SERVICE_WEIGHTS)
    return random.choice([path for path in _METHODS if path.startswith(service + "/")])


# ``alone``: only the first connection takes the step. ``settle``: the member finishes
# its work before the next step.
_COMMON = {
    "lane": _choice(0, 0, 0, 0, 0, 0, 1),
    "alone": _choice(False, False, True),
    "settle": _choice(True, True, False),
}
_REQUEST = {
    # Few requests do no more harm than many, so high counts are preferred.
    "count": lambda random: max(_scale(random, 1 << 12), _scale(random, 1 << 12)),
    "until": _choice(*STAGES, "end", "end"),
    "http2": _choice(True, False),
    "chunk": lambda random: _sometimes(random, 0.2, 1 << 14),
    "padding": lambda random: _sometimes(random, 0.1, 255),
    "header": lambda random: _sometimes(random, 0.1, 1 << 15),
    "timeout": lambda random: _sometimes(random, 0.1, 10_000),
}
_SHARE = {"every": _choice(1, 1, 1, 2, 16), "reverse": _choice(False, True)}
_GENES = {
    "v3": {
        **_REQUEST,
        "api": _choice("grpc", "grpc", "gateway"),
        "gzip": lambda random: random.random() < 0.15,
        "messages": lambda random: _sometimes(random, 0.6, 1 << 14, 1),
    },
    "v2": {
        **_REQUEST,
        "api": _choice("v2"),
        "verb": _choice("GET", "GET", "GET", "PUT", "PUT", "POST", "DELETE", "HEAD"),
        "path": lambda random: random.choice(("",) * 20 + V2_PATHS),
        "key": _text,
        "depth": lambda random: _sometimes(random, 0.1, 1 << 12),
        "query": _v2_query,
        "value": lambda random: _scale(random, MESSAGE_BYTES_MAX),
        "filler": _choice("x", "x", "%00", "+", "&", "%", "\xe9"),
    },
    "continue": {**_SHARE, "until": _choice(*STAGES[1:], "end", "end")},
    "reset": _SHARE,
    "window": {
        **_SHARE,
        "of": _choice("connection", "streams", "settings"),
        "size": lambda random: _scale(random, 1 << 30) - 1,
    },
    "frames": {
        "type": lambda random: random.randrange(11),
        "flags": _choice(0, 0, 1, 4),
        "on_stream": _choice(False, True),
        "size": _choice(0, 4, 5, 6, 8, 6 * 2730),
        "count": lambda random: _scale(random, 1 << 14),
    },
    "read": {"reads": _choice(False, False, True), "grants": _choice(False, True)},
    "close": {},
    "wait": {"seconds": lambda random: _scale(random, 20_000) / 1000},
}
_KIND_WEIGHTS = (10, 3, 5, 1, 2, 1, 3, 1, 1)
_PATIENCE_MAX = 4  # multiplies the member's time for each step
_DELIVERY = (*_COMMON, *_REQUEST)  # the genes that do not depend on what is requested
_LIMITS = {"count": 1 << 14, "messages": 1 << 16, "value": 4 * MESSAGE_BYTES_MAX}


def _step(random: Random, kind: str | None = None) -> dict:
    kind = kind or random.choices(list(_GENES), _KIND_WEIGHTS)[0]
    genes = {**_COMMON, **_GENES[kind]}
    step = {"do": kind, **{name: gene(random) for name, gene in genes.items()}}
    if kind == "v3":
        step["method"] = _method(random)
        step["message"] = _message(random, METHODS[step["method"]].request.DESCRIPTOR)
    return step


def request_step(kind: str, **genes) -> dict:
    """Return a plain request step, for preparing the store."""
    plain = {"lane": 0, "alone": True, "settle": True, "count": 1, "until": "end"}
    plain |= dict.fromkeys(("chunk", "padding", "header", "timeout", "depth"), 0)
    return {"do": kind, "http2": False, "messages": 1, **plain, **genes}


def _request(random: Random) -> dict:
    return _step(random, random.choices(("v3", "v2"), _KIND_WEIGHTS[:2])[0])


def _interrupt(random: Random, steps: list[dict], at: int) -> None:
    """
    Stop all requests of a step at a random stage, and then end or reset them together.

    This regroups the frames by stage instead of by request. Independent steps rarely do
    so, because they must agree on the connections and the streams.
    """
    request = steps[at]
    request["until"] = random.choice(STAGES[:-1])
    sequel = {name: request[name] for name in _COMMON}
    sequel |= {"every": 1, "reverse": _SHARE["reverse"](random)}
    sequel |= {"do": "continue", "until": "end"}
    if random.random() < 0.2:
        sequel["do"] = "reset"
    steps.insert(at + 1, sequel)


CROWD_APIS = ("grpc", "gateway", "websocket", "v2")
CROWD_ACTIONS = ("get", "put", "list", "watch")
_CROWD_CHANCE = 0.1
# The manual allows 70 KiB for each call. With more than half of the budget, a crowd at
# one address could be the largest client, which is shed before the attacker.
_CROWD_CALLS_MAX = BUDGET_BYTES // 2 // (70 << 10)
# A client that may do these things can make the requests of others fail by design.
_DESTRUCTIVE = ("Compact", "Alarm", "AuthEnable", "DELETE")


def generate_crowd(random: Random) -> dict:
    """Return well-behaved clients that together transfer up to thrice the budget."""
    action = random.choice(CROWD_ACTIONS)
    size = random.choice((_scale(random, 1 << 20), 100 << 10, 1 << 20))
    cost_bytes = {"list": 2 << 20, "put": 2 * size}.get(action, size)
    calls = random.randint(1, min((48 << 20) // cost_bytes, _CROWD_CALLS_MAX))
    streams, paused = _sometimes(random, 0.5, calls, 1), random.choice((0, 0, 1, 12))
    return {
        "api": random.choice(("grpc", *CROWD_APIS)),
        "http2": random.random() < 0.3,
        "action": action,
        "size": size,
        "connections": max(calls // (streams + paused), 1),
        "addresses": random.choice((1, 256)),
        "streams": streams,
        "paused": paused,
        "slow": random.random() < 0.2,
    }


def crowd_of(case: dict) -> dict | None:
    """Return a case's crowd, unless its attacker has the right to make that fail."""
    names = [step.get("method") or step.get("verb", "") for step in case["steps"]]
    return None if any(it.endswith(_DESTRUCTIVE) for it in names) else case.get("crowd")


def generate(random: Random) -> dict:
    """Return a short random case with at least one request."""
    steps = [_step(random) for _ in range(random.randrange(3))]
    at = random.randrange(min(len(steps), 1) + 1)
    steps.insert(at, _request(random))
    if random.random() < 0.5:
        _interrupt(random, steps, at)
    return {
        "connections": _sometimes(random, 0.3, 256, 1),
        "addresses": random.choice((1, 1, 256)),
        "patience": 1,  # Only cases that show promise get more time.
        "steps": steps,
        "crowd": generate_crowd(random) if random.random() < _CROWD_CHANCE else None,
    }


def _mutate_step(random: Random, step: dict) -> None:
    genes = {**_COMMON, **_GENES[step["do"]]}
    scalable = [name for name in _LIMITS if name in genes]
    choice = random.random()
    if step["do"] == "v3" and choice < 0.5:
        descriptor = METHODS[step["method"]].request.DESCRIPTOR
        _mutate_message(random, descriptor, step["message"])
    elif scalable and choice < 0.7:
        name = random.choice(scalable)
        step[name] = _rescale(random, step[name], _LIMITS[name])
    else:
        name = random.choice(list(genes))
        step[name] = genes[name](random)


def _mutate_requests(random: Random, case: dict, at: int) -> None:
    """Change what a step requests, how often, or in which order its frames are sent."""
    steps, choice = case["steps"], random.random()
    step = steps[at]
    if choice < 0.3 and step["do"] == "v3":
        descriptor = METHODS[step["method"]].request.DESCRIPTOR
        _enlarge_message(random, descriptor, step["message"])
    elif choice < 0.6:
        steps[at] = _request(random) | {name: step[name] for name in _DELIVERY}
    elif choice < 0.8:
        # Without more time, the member would not get to the steps that follow.
        step["count"] = min(step["count"] * random.choice((2, 4)), _LIMITS["count"])
        case["patience"] = min(2 * case["patience"], _PATIENCE_MAX)
    else:
        _interrupt(random, steps, at)


def mutate(random: Random, case: dict, other: dict) -> dict:
    """Return a copy of a case with a few changes, which may borrow from ``other``."""
    case = copy.deepcopy(case)
    steps = case["steps"]
    for _ in range(_scale(random, 4)):
        choice, at = random.random(), random.randrange(len(steps))
        requests = [index for index, step in enumerate(steps) if "api" in step]
        if requests and random.random() < 0.5:
            _mutate_requests(random, case, random.choice(requests))
        elif choice < 0.55:
            _mutate_step(random, steps[at])
        elif choice < 0.72:
            steps.insert(random.randrange(len(steps) + 1), _step(random))
        elif choice < 0.78:
            steps.insert(at, copy.deepcopy(random.choice(other["steps"])))
        elif choice < 0.83:
            steps.insert(random.randrange(len(steps)), steps.pop(at))
        elif choice < 0.91 and len(steps) > 1:
            del steps[at]
        else:
            case["connections"] = _rescale(random, case["connections"], 256)
            case["addresses"] = random.choice((1, 256))
            case["patience"] = _scale(random, _PATIENCE_MAX)
    del steps[STEPS_MAX:]
    case["crowd"] = generate_crowd(random) if random.random() < _CROWD_CHANCE else None
    return case


def simplifications(case: dict) -> Iterator[dict]:
    """Yield the cases that lack one step of this one, or have one connection."""
    steps = case["steps"]
    for at in reversed(range(len(steps) if len(steps) > 1 or crowd_of(case) else 0)):
        yield {**case, "steps": steps[:at] + steps[at + 1 :]}
    if case["connections"] > 1:
        yield {**case, "connections": 1}


def targets(case: dict) -> tuple[str, ...]:
    """Name the kinds of requests in a case, such as ``grpc Range``."""
    names = {
        f"v2 {step['path'] or step['verb']}"
        if step["do"] == "v2"
        else f"{step['api']} {step['method'].rpartition('/')[2]}"
        for step in case["steps"]
        if step["do"] in ("v2", "v3")
    }
    if crowd := crowd_of(case):
        names.add(f"crowd {crowd['api']} {crowd['action']}")
    return tuple(sorted(names))
