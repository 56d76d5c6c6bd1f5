"""Signed tokens of the v3 API."""

import jwt
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from twisted.internet.defer import Deferred

from kvd.config import TokenSigning
from kvd.errors import ConfigError
from kvd.frontend.v3.auth.signed_tokens import SignedTokens
from kvd.net.tls.certificates import make_ca
from kvd.net.tls.material import utc_now
from kvd.store.mvcc.accounts import V3Identity
from kvd.store.mvcc.rpc_errors import RequestRejected

NOW = 1_700_000_000
ANN = V3Identity("ann", 7)


def write_keys(directory, key):
    """Write a private key and its public key to PEM files, and return their paths."""
    private, public = directory / "private.pem", directory / "public.pem"
    private.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
    )
    public.write_bytes(
        key.public_key().public_bytes(
            serialization.Encoding.PEM,
            serialization.PublicFormat.SubjectPublicKeyInfo,
        )
    )
    return str(private), str(public)


@pytest.fixture(scope="module")
def keys(tmp_path_factory):
    generated = {
        "RS": rsa.generate_private_key(65537, 2048),
        "ES256": ec.generate_private_key(ec.SECP256R1()),
        "ES384": ec.generate_private_key(ec.SECP384R1()),
        "ES512": ec.generate_private_key(ec.SECP521R1()),
        "EdDSA": ed25519.Ed25519PrivateKey.generate(),
    }
    files = {
        name: write_keys(tmp_path_factory.mktemp(name), key)
        for name, key in generated.items()
    }
    secret = tmp_path_factory.mktemp("secret") / "secret"
    secret.write_bytes(b"a secret that is long enough for all of them" * 2)
    for bits in (256, 384, 512):
        files[f"RS{bits}"] = files[f"PS{bits}"] = files["RS"]
        files[f"HS{bits}"] = (str(secret), "")
    return files


class Clock:
    seconds = NOW

    def wall_time_ns(self):
        return self.seconds * 10**9


def make_tokens(method, private="", public=""):
    clock = Clock()
    signing = TokenSigning(method, public, private, 300)
    return clock, SignedTokens(signing, wall_time_ns=clock.wall_time_ns)


def issue(tokens, principal=ANN):
    issued = []
    Deferred.fromCoroutine(tokens.issue(principal)).addCallback(issued.append)
    return issued[0]


METHODS = [
    f"{kind}{bits}" for kind in ("RS", "PS", "ES", "HS") for bits in (256, 384, 512)
]


@pytest.mark.parametrize("method", [*METHODS, "EdDSA"])
def test_members_with_the_same_keys_verify_each_others_tokens(keys, method):
    private, public = keys[method]
    clock, issuer = make_tokens(method, private)
    token = issue(issuer)
    _, other = make_tokens(method, "" if public else private, public)
    assert issuer.verify(token) == other.verify(token) == ANN
    assert issuer.verify(token[:-9] + "AAAAAAAAA") is None
    clock.seconds += 299
    assert issuer.verify(token)
    clock.seconds += 1
    assert issuer.verify(token) is None


def test_member_with_only_a_public_key_cannot_issue_tokens(keys):
    _, tokens = make_tokens("RS256", public=keys["RS"][1])
    outcome = []
    Deferred.fromCoroutine(tokens.issue(ANN)).addErrback(
        lambda failure: outcome.append(failure.check(RequestRejected))
    )
    assert outcome == [RequestRejected]


@pytest.mark.parametrize(
    "claims",
    [
        {"revision": 7, "exp": NOW + 9},
        {"username": "ann", "exp": NOW + 9},
        {"username": "ann", "revision": 7},
        {"username": 5, "revision": 7, "exp": NOW + 9},
        {"username": "ann", "revision": "7", "exp": NOW + 9},
        {"username": "ann", "revision": 7, "exp": "later"},
        {"username": "ann", "revision": -1, "exp": NOW + 9},
        {"username": "ann", "revision": 1e30, "exp": NOW + 9},
        {"username": "ann", "revision": float("inf"), "exp": NOW + 9},
    ],
)
def test_token_with_missing_or_invalid_claims_is_rejected(keys, claims):
    private = keys["ES256"][0]
    _, tokens = make_tokens("ES256", private)
    with open(private) as file:
        key = jwt.Key.load(file.read(), "ES256")
    complete = {
        "username": "ann",
        "revision": 7.0,
        "exp": NOW + 9,
        "aud": "x",
        "sub": 5,
    }
    assert tokens.verify(jwt.encode(complete, key)) == ANN
    assert tokens.verify(jwt.encode(claims, key)) is None


def test_token_signed_with_another_algorithm_is_rejected(keys):
    private, _ = keys["RS"]
    _, tokens = make_tokens("RS256", private)
    _, other = make_tokens("RS512", private)
    assert tokens.verify(issue(other)) is None
    assert tokens.verify(jwt.encode({"username": "ann"}, None, "none")) is None
    assert tokens.verify("") is None


def test_unreadable_key_file_is_named_in_the_config_error(tmp_path):
    with pytest.raises(ConfigError, match=r"auth-token: .*none: No such file"):
        make_tokens("RS256", str(tmp_path / "none"))
    other = tmp_path / "other"
    other.write_text("no key")
    with pytest.raises(
        ConfigError, match=r"auth-token: .*other contains no PEM key for RS256"
    ):
        make_tokens("RS256", str(other))


def test_mismatched_keys_are_detected_at_startup(keys, tmp_path):
    private, public = keys["RS256"]
    elliptic, _ = keys["ES256"]
    _, foreign = write_keys(tmp_path, ec.generate_private_key(ec.SECP256R1()))
    for method, signing, checking, problem in (
        ("RS256", public, "", "public.pem contains no PEM private key for RS256"),
        ("RS256", elliptic, "", "private.pem contains no PEM key for RS256"),
        ("ES256", elliptic, foreign, "no PEM public key that matches"),
    ):
        with pytest.raises(ConfigError, match=problem):
            make_tokens(method, signing, checking)
    _, tokens = make_tokens("RS256", private, private)
    assert tokens.verify(issue(tokens)) == ANN, "a private key has a public part"


def test_certificate_is_accepted_as_the_public_key(tmp_path):
    own, other = (make_ca(name, now=utc_now(), days=1) for name in ("own", "other"))
    files = {"key": own.key_pem, "own": own.certificate_pem}
    for name, data in (files | {"other": other.certificate_pem}).items():
        (tmp_path / name).write_bytes(data)
    _, signer = make_tokens("ES256", f"{tmp_path}/key", f"{tmp_path}/own")
    _, verifier = make_tokens("ES256", public=f"{tmp_path}/own")
    assert verifier.verify(Deferred.fromCoroutine(signer.issue(ANN)).result) == ANN
    with pytest.raises(ConfigError, match="public key that matches"):
        make_tokens("ES256", f"{tmp_path}/key", f"{tmp_path}/other")
    with pytest.raises(ConfigError, match="private key"):
        make_tokens("ES256", f"{tmp_path}/own")
    with pytest.raises(ConfigError, match="key for RS256"):
        make_tokens("RS256", public=f"{tmp_path}/own")
