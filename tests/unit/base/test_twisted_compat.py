"""Private names of Twisted and pyOpenSSL: present, guarded, and used in one module."""

import ast
import re
from functools import cache
from pathlib import Path
from types import SimpleNamespace

import OpenSSL
import pytest
from OpenSSL import SSL
from twisted.internet.abstract import FileDescriptor
from twisted.internet.task import Clock
from twisted.internet.testing import MemoryReactor
from twisted.logger import LogPublisher
from twisted.protocols.tls import TLSMemoryBIOProtocol
from twisted.web import client

import twisted
from kvd.base import twisted_compat as compat
from kvd.errors import ConfigError
from kvd.net.http_client import connection_pool
from kvd.net.tls.settings import TlsSettings
from kvd.testing import InMemoryMember
from tests.support.sources import source_nodes
from tests.unit.net.tls.helpers import Certificates

ROOT = Path(__file__).parents[3]
LIBRARIES = {"twisted", "OpenSSL", "klein", "treq"}
PRIVATE = re.compile(r"_[A-Za-z]\w*")
CAMEL_CASE = re.compile(r"_[a-z]+[A-Z]\w*")
# Public names of the standard library that start with an underscore.
STANDARD = {"_asdict", "_exit", "_fields", "_getframe", "_make", "_replace"}
# kvd's own private names that kvd.testing reads, and that also occur in Twisted.
HOMONYMS = {"_request", "_store"}


@cache
def library_names():
    """Every private name that occurs in Twisted or pyOpenSSL, outside their tests."""
    return {
        name
        for library in (twisted, OpenSSL)
        for path in Path(library.__file__).parent.rglob("*.py")
        if "test" not in path.relative_to(Path(library.__file__).parent).parts
        for name in re.findall(r"_(?<!\w_)[A-Za-z]\w*", path.read_text())
    } - STANDARD


def defined_names(nodes):
    """The names that a module defines, or assigns on ``self``."""
    for node in nodes:
        match node:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name):
                yield name
            case ast.Name(name, ast.Store()):
                yield name
            case ast.Attribute(ast.Name("self"), name, ast.Store()):
                yield name


def nodes_of(source):
    return list(ast.walk(ast.parse(source)))


def private_uses(nodes, inherited=frozenset()):
    """
    Yield the private library names that a module uses.

    :param inherited: names that kvd's own base classes may provide on ``self``.
    """
    own = set(defined_names(nodes))
    for node in nodes:
        suspects = []
        match node:
            case ast.Import(aliases) | ast.ImportFrom(_, aliases):
                for alias in aliases:
                    parts = f"{getattr(node, 'module', '')}.{alias.name}".strip(".")
                    if parts.split(".")[0] in LIBRARIES:
                        yield from filter(PRIVATE.fullmatch, parts.split("."))
            case ast.Attribute(ast.Name("self") | ast.Call(ast.Name("super")), name):
                suspects = [name] if name not in own and name not in inherited else []
            case ast.Attribute(_, name):
                suspects = [name] if name not in own else []
            case ast.Call(ast.Name("getattr" | "hasattr" | "setattr"), [_, key, *_]):
                suspects = [getattr(key, "value", None)]
        yield from (name for name in suspects if name in library_names())
        # kvd's own names are snake_case, so a private camelCase name is Twisted's.
        for field in ("attr", "name", "value"):
            text = getattr(node, field, None)
            if isinstance(text, str) and CAMEL_CASE.fullmatch(text):
                yield text


@pytest.mark.slow
def test_only_the_twisted_compat_module_uses_private_names_of_libraries():
    sources = {
        path.relative_to(ROOT).as_posix(): source_nodes(path)
        for package in ("kvd", "twisted")
        for path in (ROOT / package).rglob("*.py")
        if path.name != "twisted_compat.py"
    }
    ours = {name for nodes in sources.values() for name in defined_names(nodes)}
    found = {
        (path, name)
        for path, nodes in sources.items()
        for name in private_uses(nodes, ours)
        if not (path.startswith("kvd/testing/") and name in HOMONYMS)
    }
    assert len(sources) > 100
    assert not found, "use a public API, or move the access to twisted_compat.py"


@pytest.mark.parametrize(
    "source",
    [
        "from twisted.web._newclient import BODY",
        "from twisted.web.client import _HTTP11ClientFactory",
        "import twisted.internet._resolver",
        "pool._factory = None",
        "connection._into_ssl",
        "getattr(reactor, '_poller')",
        "names = ('_justStopped',)",
        "class T(Base):\n def _flushReceiveBIO(self): ...",
        "class T(Base):\n def f(self): return self._aborted",
    ],
)
def test_private_name_scanner_finds_each_kind_of_private_access(source):
    assert list(private_uses(nodes_of(source)))


def test_optimizations_fall_back_if_a_private_twisted_name_is_missing():
    other = SimpleNamespace(dataBuffer=b"", _poller=None, _lib=None, _ssl=None)
    assert compat.epoll_internals(other) is None
    assert compat.openssl_bindings(other) is None
    assert compat.openssl_handles(other) is None
    assert compat.has_unsent_data(other)


def test_installed_pyopenssl_has_the_private_attributes_that_kvd_uses():
    assert compat.openssl_bindings(SSL)
    assert compat.openssl_handles(SSL.Connection(SSL.Context(SSL.TLS_METHOD)))


def test_unsent_transport_data_is_detected_before_and_after_a_partial_write():
    transport = FileDescriptor(MemoryReactor())
    transport.connected = True
    transport.writeSomeData = lambda _: 1
    seen = [compat.has_unsent_data(transport)]
    for step in (lambda: transport.write(b"ab"), transport.doWrite, transport.doWrite):
        step()
        seen.append(compat.has_unsent_data(transport))
    assert seen == [False, True, True, False]


def test_listing_log_observers_fails_clearly_on_an_unsupported_twisted_release():
    assert compat.log_observers(LogPublisher(print)) == [print]
    with pytest.raises(ConfigError, match="not supported: logging needs _observers"):
        compat.log_observers(SimpleNamespace())


def test_tls_is_rejected_at_startup_if_twisted_lacks_a_required_private_name(
    monkeypatch,
):
    port = Certificates().port(TlsSettings(trusted_ca_file="ca.pem"), Clock())
    monkeypatch.setattr(compat, "BufferingTLSTransport", TLSMemoryBIOProtocol)
    with pytest.raises(ConfigError, match="TLS needs _aggregator; upgrade kvd"):
        port.load()


@pytest.fixture
def unchecked_twisted():
    """Make the HTTP client look for its private names again, also after the test."""
    compat._guarded_http_client_factory.cache_clear()
    yield
    compat._guarded_http_client_factory.cache_clear()


def hide_name(monkeypatch, hidden):
    """Let kvd's check miss one name, while Twisted itself keeps working."""
    require = compat._require_twisted_internals

    def require_renamed(owner, purpose, *names):
        require(owner, purpose, *(f"{it}Old" if it == hidden else it for it in names))

    monkeypatch.setattr(compat, "_require_twisted_internals", require_renamed)


@pytest.mark.usefixtures("unchecked_twisted")
@pytest.mark.parametrize(
    "name",
    [
        *("_factory", "_quiescentCallback", "_currentRequest"),
        *("_finishResponse", "_giveUp", "_parser"),
    ],
)
def test_client_warns_once_and_works_if_twisted_lacks_a_private_name(monkeypatch, name):
    hide_name(monkeypatch, name)
    with InMemoryMember() as member, pytest.warns(RuntimeWarning, match=name) as warned:
        found = [member.result_of(member.v3_client().get("/key")) for _ in range(2)]
    assert found == [None, None]
    assert len(warned) == 1


@pytest.mark.usefixtures("unchecked_twisted")
@pytest.mark.parametrize("name", ["HTTP11ClientProtocol", "_HTTP11ClientFactory"])
def test_pool_keeps_its_own_factory_if_twisted_lacks_a_private_class(monkeypatch, name):
    monkeypatch.setattr(client, name, None)
    with pytest.warns(RuntimeWarning, match="continues without that protection"):
        assert connection_pool(Clock())._factory is client.HTTPConnectionPool._factory
