"""
Certificate chains for comparing kvd's TLS verification with etcd's.

Each case has its own CAs, so one ``trusted-ca-file`` can hold those of all cases.
"""

import warnings
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from functools import cache
from ipaddress import ip_address

import attrs
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, padding, rsa
from cryptography.x509.name import _ASN1Type
from cryptography.x509.oid import ExtendedKeyUsageOID as Usage
from cryptography.x509.oid import NameOID

NOW = datetime.now(UTC)
PEM = serialization.Encoding.PEM
CA = x509.BasicConstraints(ca=True, path_length=None)
LOOPBACK = x509.IPAddress(ip_address("127.0.0.1"))
HOSTS = x509.SubjectAlternativeName([LOOPBACK, x509.DNSName("kvd.example")])
UNKNOWN = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.2.3.4"), b"\x05\x00")
NETSCAPE_EMAIL = x509.UnrecognizedExtension(
    x509.ObjectIdentifier("2.16.840.1.113730.1.1"), b"\x03\x02\x05\x20"
)


@attrs.frozen(eq=False)
class Issued:
    certificate: x509.Certificate
    key: object


@attrs.frozen
class Critical:
    value: x509.ExtensionType


def pem(*chain: Issued) -> bytes:
    return b"".join(link.certificate.public_bytes(PEM) for link in chain)


def key_pem(issued: Issued) -> bytes:
    return issued.key.private_bytes(
        PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def common_name(text: str, **options) -> x509.Name:
    with warnings.catch_warnings(action="ignore"):
        name = x509.NameAttribute(NameOID.COMMON_NAME, text, _validate=False, **options)
    return x509.Name([name])


def issue(
    name,
    signer=None,
    *extensions,
    key=None,
    key_ids=True,
    days=(-1, 90),
    issuer=None,
    serial=None,
    digest=hashes.SHA256,
    rsa_padding=None,
) -> Issued:
    """Create a certificate with exactly these extensions, self-signed by default."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    signing_key = signer.key if signer else key
    subject = name if isinstance(name, x509.Name) else common_name(name)
    builder = x509.CertificateBuilder(
        issuer or (signer.certificate.subject if signer else subject),
        subject,
        key.public_key(),
        serial or x509.random_serial_number(),
        *(NOW + timedelta(days=day) for day in days),
    )
    if key_ids:
        extensions += (
            x509.SubjectKeyIdentifier.from_public_key(key.public_key()),
            x509.AuthorityKeyIdentifier.from_issuer_public_key(
                signing_key.public_key()
            ),
        )
    for extension in extensions:
        is_critical = isinstance(extension, Critical)
        value = extension.value if is_critical else extension
        builder = builder.add_extension(value, is_critical)
    algorithm = None if isinstance(signing_key, ed25519.Ed25519PrivateKey) else digest()
    return Issued(builder.sign(signing_key, algorithm, rsa_padding=rsa_padding), key)


def usages(*oids):
    return x509.ExtendedKeyUsage(oids)


def key_usage(allowed):
    names = (
        "digital_signature content_commitment key_encipherment data_encipherment "
        "key_agreement key_cert_sign crl_sign encipher_only decipher_only"
    )
    return x509.KeyUsage(**{name: name == allowed for name in names.split()})


def encoded(kind, der_hex):
    """Return an extension that cryptography would refuse to build."""
    return x509.UnrecognizedExtension(kind.oid, bytes.fromhex(der_hex))


def permits(name):
    return Critical(x509.NameConstraints([name], None))


@cache
def rsa_key(bits):
    return rsa.generate_private_key(65537, bits)


def pss(salt_bytes):
    return padding.PSS(padding.MGF1(hashes.SHA256()), salt_bytes)


@attrs.frozen
class Case:
    """
    A chain, and the certificates that its verifier trusts.

    :ivar is_accepted: whether etcd accepts the chain from a client.
    :ivar is_stricter: true if kvd rejects it nevertheless. The manual lists each.
    :ivar is_for_servers: true if the same verdicts apply to a server's chain.
    """

    name: str
    trusted: Sequence[Issued]
    presented: Sequence[Issued]
    is_accepted: bool
    is_stricter: bool = False
    is_for_servers: bool = True

    @property
    def kvd_accepts(self) -> bool:
        return self.is_accepted and not self.is_stricter


class Table:
    """Collects the cases. The name of a case is also that of its CA."""

    def __init__(self) -> None:
        self.cases: list[Case] = []

    def add(self, name, trusted, presented, is_accepted, **flags) -> None:
        self.cases.append(Case(name, trusted, presented, is_accepted, **flags))

    def direct(self, name, is_accepted, *extensions, ca=(CA,), **options) -> None:
        """Add a leaf that a trusted root has signed."""
        flags = {k: options.pop(k) for k in tuple(options) if k.startswith("is_")}
        root = issue(name, None, *ca, **options.pop("ca_options", {}))
        leaf = issue(options.pop("leaf", "app"), root, HOSTS, *extensions, **options)
        self.add(name, [root], [leaf], is_accepted, **flags)

    def nested(self, name, is_accepted, arrange: Callable, middle=(CA,), top=CA, **kw):
        """Add a case that ``arrange`` builds from a chain of three."""
        root = issue(name, None, top)
        issuing = issue(f"{name} 2", root, *middle, **kw)
        leaf = issue("app", issuing, HOSTS)
        self.add(name, *arrange(root, issuing, leaf), is_accepted)


def add_chains(table: Table) -> None:
    def usual(root, middle, leaf):
        return [root], [leaf, middle]

    table.direct("root", True)
    table.nested("intermediate presented", True, usual)
    table.nested("intermediate missing", False, lambda r, m, l: ([r], [l]))
    table.nested("intermediate trusted", True, lambda r, m, l: ([m], [l]))
    table.nested("intermediate both", True, lambda r, m, l: ([m], [l, m, r]))
    table.nested("both trusted", True, lambda r, m, l: ([m, r], [l]))
    table.nested("chain out of order", True, lambda r, m, l: ([r], [l, r, m]))
    table.nested("pinned leaf", True, lambda r, m, l: ([l], [l]))
    table.nested(
        "sibling of a pinned leaf",
        False,
        lambda r, m, l: ([l], [issue("app", m, HOSTS), m, r]),
    )
    table.nested(
        "sibling of the intermediate",
        False,
        lambda r, m, l: ([issue("other", r, CA)], [l, m, r]),
    )
    table.nested(
        "signed by a pinned leaf",
        False,
        lambda r, m, l: ([l], [issue("forged", l, HOSTS), l]),
    )
    table.nested("signed by a leaf", False, usual, middle=())
    table.nested("expired intermediate", False, usual, days=(-2, -1))
    table.nested("expired anchor", False, lambda r, m, l: ([m], [l]), days=(-2, -1))
    table.nested("path too long", False, usual, top=x509.BasicConstraints(True, 0))
    alone = issue("pinned self-signed", None, HOSTS)
    table.add("pinned self-signed", [alone], [alone], True)
    table.add("self-signed", [alone], [issue("pinned self-signed", None, HOSTS)], False)
    table.direct("expired", False, days=(-2, -1))
    table.direct("not yet valid", False, days=(1, 2))
    table.direct("expired root", False, ca_options={"days": (-2, -1)})


def add_rotations(table: Table) -> None:
    def rotation(name, is_accepted, *new_extensions, new_days=(-1, 90), **flags):
        """Trust two CAs of one name without key identifiers, in both orders."""
        for order in (1, -1):
            label = f"{name} {order}"
            old = issue(label, None, CA, key_ids=False)
            new = issue(label, None, *new_extensions, key_ids=False, days=new_days)
            leaf = issue("app", new, HOSTS, key_ids=False)
            table.add(label, [old, new][::order], [leaf], is_accepted, **flags)

    rotation("new key", True, CA)
    rotation("new key, expired", False, CA, new_days=(-2, -1))
    rotation("new key, not a CA", False)
    rotation("new key, for mail", False, CA, usages(Usage.EMAIL_PROTECTION))
    rotation("new key, other names", False, CA, permits(x509.DNSName("other.example")))
    old, new = issue("key IDs", None, CA, key_ids=False), issue("key IDs", None, CA)
    table.add("new key with an ID", [old, new], [issue("app", new, HOSTS)], True)
    forged = issue("app", issue("key IDs", None, CA), HOSTS, key_ids=False)
    table.add("unknown key of a trusted name", [old, new], [forged], False)
    expired = issue("renewed", None, CA, days=(-9, -1))
    renewed = issue("renewed", None, CA, key=expired.key)
    table.add("renewed CA", [expired, renewed], [issue("app", expired, HOSTS)], True)
    old, new = issue("old root", None, CA), issue("new root", None, CA)
    cross = issue("new root", old, CA, key=new.key)
    table.add("cross-signed", [old], [issue("app", new, HOSTS), cross], True)
    table.direct("named like its CA", True, leaf="named like its CA", key_ids=False)
    short = issue("short", None, x509.BasicConstraints(True, 0), key_ids=False)
    middle = issue("short 2", short, CA, key_ids=False)
    trusted = [issue("short", None, CA, key_ids=False), short]
    presented = [issue("app", middle, HOSTS), middle]
    table.add("new key, path too long", trusted, presented, False)


def add_usages(table: Table) -> None:
    both, mail = (Usage.CLIENT_AUTH, Usage.SERVER_AUTH), usages(Usage.EMAIL_PROTECTION)
    for_clients = {"is_for_servers": False}
    table.direct("both usages", True, usages(*both))
    table.direct("any usage", True, usages(Usage.ANY_EXTENDED_KEY_USAGE))
    table.direct("for mail", False, mail)
    table.direct("clientAuth", True, usages(Usage.CLIENT_AUTH), **for_clients)
    table.direct("serverAuth", False, usages(Usage.SERVER_AUTH), **for_clients)
    table.direct("CA for mail", False, usages(*both), ca=(CA, mail))
    table.direct("CA for anything", True, ca=(CA, usages(Usage.ANY_EXTENDED_KEY_USAGE)))
    table.direct("key encipherment", True, key_usage("key_encipherment"), **for_clients)
    table.direct("Netscape type", True, NETSCAPE_EMAIL)
    table.direct("critical Netscape", False, Critical(NETSCAPE_EMAIL), **for_clients)
    table.direct("unknown extension", True, UNKNOWN)
    table.direct("unknown critical extension", False, Critical(UNKNOWN))
    table.direct("leaf is a CA", True, CA)
    table.direct("CA may not sign", False, ca=(CA, key_usage("crl_sign")))
    table.direct("CA:FALSE", False, ca=(x509.BasicConstraints(False, None),))
    table.direct("no CA:TRUE", False, ca=(key_usage("key_cert_sign"),), **for_clients)
    table.direct("permitted name", True, ca=(CA, permits(x509.DNSName("example"))))
    table.direct("other name", False, ca=(CA, permits(x509.DNSName("other.example"))))
    directory = permits(x509.DirectoryName(common_name("app")))
    table.direct("directory constraint", False, ca=(CA, directory), **for_clients)
    policy = x509.PolicyConstraints(5, None)
    table.direct("explicit policy", True, policy, is_stricter=True, **for_clients)


def add_formats(table: Table) -> None:
    for_clients = {"is_for_servers": False}
    rsa_ca = {"ca_options": {"key": rsa_key(2048)}}
    table.direct("RSA", True, key=rsa_key(2048))
    table.direct("RSA 1024", True, key=rsa_key(1024), is_stricter=True, **for_clients)
    table.direct("P-384", True, key=ec.generate_private_key(ec.SECP384R1()))
    table.direct("Ed25519", True, key=ed25519.Ed25519PrivateKey.generate())
    table.direct("Ed448", False, key=ed448.Ed448PrivateKey.generate(), **for_clients)
    root = issue("secp256k1", None, CA)
    middle = issue("secp256k1 2", root, CA, key=ec.generate_private_key(ec.SECP256K1()))
    table.add("secp256k1", [root], [issue("app", middle), middle], False, **for_clients)
    table.direct("SHA-512", True, digest=hashes.SHA512)
    table.direct("SHA-224", False, digest=hashes.SHA224, **for_clients)
    table.direct("SHA-3", False, digest=hashes.SHA3_256, **for_clients)
    table.direct("PSS", True, rsa_padding=pss(32), **rsa_ca)
    table.direct("PSS salt", False, rsa_padding=pss(64), **rsa_ca, **for_clients)
    table.direct("long common name", True, leaf=70 * "n")
    table.direct("case", False, issuer=common_name("CASE"), **for_clients)
    printable = common_name("encoding", _type=_ASN1Type.PrintableString)
    table.direct("encoding", False, issuer=printable, **for_clients)


def add_encodings(table: Table) -> None:
    """Add extensions that only some of Go, OpenSSL and cryptography can parse."""
    for_clients = {"is_for_servers": False}
    constraints, names = x509.BasicConstraints, x509.SubjectAlternativeName
    table.direct("explicit CA:FALSE", True, encoded(constraints, "3003010100"))
    table.direct("CA:FALSE,pathlen:0", True, encoded(constraints, "3003020100"))
    lax_leaf = (encoded(constraints, "3006010100020100"),)
    table.direct("signed by CA:FALSE,pathlen:0", False, ca=lax_leaf)
    table.direct("encipherOnly", True, encoded(x509.KeyUsage, "03020081"))
    table.direct("lax CA", True, ca=(CA, encoded(x509.KeyUsage, "0303070480")))
    table.direct("lax CRL CA", False, ca=(CA, encoded(x509.KeyUsage, "0303070280")))
    root, identifier = issue("names", None, CA), x509.RegisteredID(UNKNOWN.oid)
    for name, extension, is_accepted in (
        ("no names", encoded(names, "3000"), True),
        ("empty DNS name", encoded(names, "30028200"), True),
        ("DNS name in UTF-8", encoded(names, "30048202c3bc"), False),
        ("network as a name", encoded(names, "300a87080a000000ff000000"), False),
        ("unknown kind of name", names([identifier]), True),
        ("critical unknown kind of name", Critical(names([identifier])), False),
        ("critical names", Critical(names([identifier, LOOPBACK])), True),
    ):
        leaf = issue("app", root, extension)
        table.add(name, [root], [leaf], is_accepted, **for_clients)
    for is_accepted, uris in (
        (True, ("spiffe://a.example/ns/b%20c", "urn:uuid:1", "https://u@[::1]:1/?a#b")),
        (True, ("file:///a b", "relative/a:b", "https://*.example")),
        (False, ("https://a..b", "https://a:b", "https://a b", "https://a/%zz", "1:a")),
        (False, (":a", "https://[::1", "a:\x01", "https://a.")),
    ):
        for uri in uris:
            leaf = issue("app", root, names([x509.UniformResourceIdentifier(uri)]))
            table.add(f"URI {uri!r}", [root], [leaf], is_accepted, **for_clients)
    for kind, is_accepted in (("BMP", True), ("Universal", False)):
        subject = common_name("app", _type=_ASN1Type[f"{kind}String"])
        leaf = issue(subject, root)
        table.add(f"{kind}String", [root], [leaf], is_accepted, **for_clients)
    authority = (CA, permits(identifier))
    table.direct("unknown kind of constraint", False, ca=authority, **for_clients)


def add_revocations(table: Table) -> bytes:
    """Add the cases that depend on a revocation list, and return that list."""
    root, other = issue("revoking", None, CA), issue("not revoking", None, CA)
    middle = issue("revoking 2", root, CA, serial=2)
    issuing = issue("revoking 3", middle, CA)
    for name, trusted, presented, is_accepted in (
        ("not revoked", root, [issue("app", root, serial=3)], True),
        ("revoked", root, [issue("app", root, serial=1)], False),
        ("revoked serial number", other, [issue("app", other, serial=1)], False),
        ("revoked intermediate", root, [issue("app", middle), middle], False),
        ("revoked above", issuing, [issue("app", issuing), issuing, middle], False),
    ):
        table.add(name, [trusted], presented, is_accepted, is_for_servers=False)
    entries = [x509.RevokedCertificateBuilder(n, NOW).build() for n in (1, 2)]
    builder = x509.CertificateRevocationListBuilder(
        root.certificate.subject, NOW, NOW + timedelta(days=90), [], entries
    )
    return builder.sign(root.key, hashes.SHA256()).public_bytes(
        serialization.Encoding.DER
    )


_table = Table()
for _add in (add_chains, add_rotations, add_usages, add_formats, add_encodings):
    _add(_table)
CRL = add_revocations(_table)
CASES = _table.cases
