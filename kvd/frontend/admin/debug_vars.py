"""The ``/debug/vars`` endpoint, in the format of Go's ``expvar``."""

import json
from collections.abc import Iterable, Iterator

from kvd.frontend.admin.member_context import MemberContext
from kvd.net.http.exchange import Response
from kvd.net.http.json_text import encode, quoted
from kvd.raft.messages import RaftRole
from kvd.raft.status import RaftStatus

_JSON = b"Content-Type: application/json; charset=utf-8\r\n"
# A discovery URL is a credential too, and ``discovery-user`` may include a password.
_SECRET_WORDS = ("discovery", "pass", "secret", "token")
_REDACTED = "REDACTED"


def handle_debug_vars(member: MemberContext) -> Response:
    """Respond with a JSON object that has one debug variable per line."""
    diagnosis = member.diagnostics
    words = ",".join(map(quoted, _redact(diagnosis.command_line)))
    memory = json.dumps(dict(diagnosis.memory_stats()), separators=(",", ":"))
    lines = (
        f'"cmdline": [{words}]',
        f'"file_descriptor_limit": {diagnosis.file_descriptor_limit()}',
        f'"memstats": {memory}',
        f'"raft.status": {_raft_status_json(member.node.status().raft)}',
    )
    return Response(200, _JSON, encode("{\n" + ",\n".join(lines) + "\n}\n"))


def _redact(command_line: Iterable[str]) -> Iterator[str]:
    """Hide the values of flags that may be credentials, and URLs that contain any."""
    follows_secret_flag = False
    for word in command_line:
        flag, equals, _ = word.partition("=") if word.startswith("-") else ("", "", "")
        is_secret_flag = any(secret in flag for secret in _SECRET_WORDS)
        if follows_secret_flag:
            yield _REDACTED
        elif (is_secret_flag and equals) or "@" in word.partition("://")[2]:
            yield f"{flag}={_REDACTED}" if equals else _REDACTED
        else:
            yield word
        follows_secret_flag = is_secret_flag and not equals


def _raft_status_json(status: RaftStatus) -> str:
    progress = {
        f"{other.member_id:x}": (other.match, other.next, other.state)
        for other in status.progress
    }
    if status.role is RaftRole.LEADER:
        last = status.last_index
        progress[f"{status.member_id:x}"] = (last, last + 1, "replicate")
    shown = ",".join(
        f'"{member_id}":{{"match":{match},"next":{after},"state":"State'
        f'{state.capitalize()}"}}'
        for member_id, (match, after, state) in sorted(progress.items())
    )
    # Use etcd's spelling of the Raft role, such as "PreCandidate".
    role = status.role.name.title().replace("_", "")
    return (
        f'{{"id":"{status.member_id:x}","term":{status.term},'
        f'"vote":"{status.vote:x}","commit":{status.commit},'
        f'"lead":"{status.leader:x}","raftState":"State{role}",'
        f'"applied":{status.applied},"progress":{{{shown}}},'
        f'"leadtransferee":"{status.transferring_to:x}"}}'
    )
