"""Tests for certificates named like their CA, as home-made ones often are."""

from datetime import timedelta

import attrs
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from twisted.internet.task import Clock

from kvd.net.tls.certificates import CertificateWithKey, make_ca, revoke
from kvd.net.tls.settings import TlsSettings
from tests.unit.net.tls.helpers import NOW, Certificates, TlsSession

NAME = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "home")])
AUTHORITY = x509.BasicConstraints(ca=True, path_length=0)
HOSTS = x509.SubjectAlternativeName([x509.DNSName("localhost")])
SERVER_ONLY = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])


def usage(*, signs):
    names = (
        "content_commitment key_encipherment data_encipherment key_agreement crl_sign "
        "encipher_only decipher_only"
    )
    return x509.KeyUsage(
        key_cert_sign=signs,
        digital_signature=not signs,
        **dict.fromkeys(names.split(), False),
    )


def same_name_certificate(
    signer, *extensions, key=None, begins=-1, days=5, digest=hashes.SHA256
):
    """Create a certificate whose subject equals its issuer, with no key identifiers."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    building = (
        x509.CertificateBuilder()
        .subject_name(NAME)
        .issuer_name(NAME)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(NOW + timedelta(days=begins))
        .not_valid_after(NOW + timedelta(days=days))
    )
    for extension in extensions:
        building = building.add_extension(extension, critical=extension is not HOSTS)
    return CertificateWithKey(building.sign(signer or key, digest()), key)


class SameNameCa:
    """A CA, and a server certificate with the same name that the CA has signed."""

    def __init__(self, *extensions, **authority):
        self.certificates = Certificates()
        self.ca = same_name_certificate(
            None, *(extensions or (AUTHORITY,)), **authority
        )
        self.certificates.put("home.pem", self.ca.certificate_pem)
        self.certificates.add("host", same_name_certificate(self.ca.key, HOSTS))

    def connect_with(self, client, *chain, **settings):
        """Connect with this client certificate, and return what the server received."""
        self.certificates.add("client", client, *chain)
        clock = Clock()

        def port(name, **others):
            shown = self.certificates.settings(name, trusted_ca_file="home.pem")
            return self.certificates.port(attrs.evolve(shown, **others), clock)

        accepting = port("host", client_cert_auth=True, **settings)
        return TlsSession(accepting, port("client")).received


@pytest.mark.parametrize(
    "extensions",
    [(), (usage(signs=False),), (x509.BasicConstraints(ca=False, path_length=None),)],
)
def test_client_and_server_may_have_the_same_name_as_their_ca(extensions):
    home = SameNameCa()
    assert home.connect_with(same_name_certificate(home.ca.key, *extensions)) == [
        b"hello"
    ]


def test_certificate_with_ca_name_but_other_signer_is_rejected():
    home = SameNameCa()
    assert home.connect_with(same_name_certificate(None)) == []
    other = ec.generate_private_key(ec.SECP256R1())
    assert home.connect_with(same_name_certificate(other)) == []


@pytest.mark.parametrize("is_first", [True, False])
def test_each_ca_of_a_bundle_is_trusted_although_they_share_a_name(is_first):
    home = SameNameCa()
    other = same_name_certificate(None, AUTHORITY)
    bundle = (other, home.ca) if is_first else (home.ca, other)
    home.certificates.put("home.pem", b"".join(ca.certificate_pem for ca in bundle))
    assert home.connect_with(same_name_certificate(other.key)) == [b"hello"]


@pytest.mark.parametrize("is_first", [True, False])
@pytest.mark.parametrize(("path_length", "is_trusted"), [(0, False), (1, True)])
def test_path_length_of_a_ca_is_enforced_although_another_ca_shares_its_name(
    path_length, is_trusted, is_first
):
    """OpenSSL tries only one of the two CAs, which may be the one without a limit."""
    home = SameNameCa(x509.BasicConstraints(ca=True, path_length=path_length))
    other = same_name_certificate(
        None, x509.BasicConstraints(ca=True, path_length=None)
    )
    bundle = (home.ca, other) if is_first else (other, home.ca)
    home.certificates.put("home.pem", b"".join(ca.certificate_pem for ca in bundle))
    intermediate = make_ca("intermediate CA", now=NOW, days=5, issuer=home.ca)
    client = home.certificates.issue("client", authority=intermediate)
    assert bool(home.connect_with(client, intermediate)) is is_trusted


@pytest.mark.parametrize(
    "client",
    [
        {"days": -0.5},
        {"begins": 1},
        {"extensions": (SERVER_ONLY,)},
    ],
    ids=["expired", "not yet", "server only"],
)
def test_dates_and_key_usage_are_checked_for_a_certificate_named_like_its_ca(client):
    home = SameNameCa()
    extensions = client.pop("extensions", ())
    assert (
        home.connect_with(same_name_certificate(home.ca.key, *extensions, **client))
        == []
    )


def test_weak_signature_is_not_trusted():
    home = SameNameCa()
    assert (
        home.connect_with(same_name_certificate(home.ca.key, digest=hashes.SHA224))
        == []
    )


def test_certificate_named_like_its_ca_is_rejected_if_either_is_revoked():
    home = SameNameCa()
    client = same_name_certificate(home.ca.key)
    for revoked in (client, home.ca):
        listed = revoke(home.ca, [revoked.certificate], now=NOW)
        home.certificates.put("crl.pem", listed)
        assert home.connect_with(client, crl_file="crl.pem") == []


@pytest.mark.parametrize(
    "authority",
    [
        {"days": -0.5},
        {"begins": 1},
        {"extensions": (usage(signs=True),)},
        {"extensions": (AUTHORITY, usage(signs=False))},
        {"extensions": (AUTHORITY, SERVER_ONLY)},
        {"extensions": (x509.BasicConstraints(ca=False, path_length=None),)},
        {"key": rsa.generate_private_key(65537, 1024)},
    ],
    ids=[
        "expired",
        "not yet",
        "says nothing",
        "may not sign",
        "for servers",
        "not a CA",
        "short key",
    ],
)
def test_invalid_ca_is_rejected_even_if_it_has_the_same_name_as_the_certificate(
    authority,
):
    home = SameNameCa(*authority.pop("extensions", ()), **authority)
    assert home.connect_with(same_name_certificate(home.ca.key)) == []


@pytest.mark.parametrize(("bits", "is_trusted"), [(1024, False), (2048, True)])
def test_short_ca_key_is_rejected_even_if_openssl_never_sees_the_ca(bits, is_trusted):
    """With its CA's name and key type, a certificate looks self-signed to OpenSSL."""
    home = SameNameCa(key=rsa.generate_private_key(65537, bits))
    key = rsa.generate_private_key(65537, 2048)
    home.certificates.add("host", same_name_certificate(home.ca.key, HOSTS, key=key))
    received = home.connect_with(same_name_certificate(home.ca.key, key=key))
    assert bool(received) is is_trusted


@pytest.mark.slow
def test_client_of_a_ca_with_an_oversized_rsa_key_is_rejected():
    # Generating a key of this size would take seconds, so use two Mersenne primes.
    p, q, exponent = 2**4423 - 1, 2**4253 - 1, 65537
    d = pow(exponent, -1, (p - 1) * (q - 1))
    public = rsa.RSAPublicNumbers(exponent, p * q)
    numbers = rsa.RSAPrivateNumbers(
        p, q, d, d % (p - 1), d % (q - 1), pow(q, -1, p), public
    )
    home = SameNameCa(key=numbers.private_key(unsafe_skip_rsa_key_validation=True))
    assert home.connect_with(same_name_certificate(home.ca.key)) == []


@pytest.mark.parametrize("is_ca", [False, True])
def test_trusted_certificate_vouches_for_a_server_only_if_it_is_a_ca(is_ca):
    made = SameNameCa(x509.BasicConstraints(ca=is_ca, path_length=None)).certificates
    accepting = made.port(made.settings("host"), Clock())
    dialing = made.port(TlsSettings(trusted_ca_file="home.pem"), Clock())
    assert bool(TlsSession(accepting, dialing).received) is is_ca
