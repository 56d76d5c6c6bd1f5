"""
Reads the extensions of X.509 certificates as leniently as Go and OpenSSL do.

The cryptography package parses all of a certificate's extensions or none. It rejects a
few harmless encodings that real CAs produce, so those are corrected in a copy.
"""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding


class _Element(NamedTuple):
    """An ASN.1 value in DER (X.690 8.1)."""

    tag: int
    content: bytes


_LONG_LENGTH: Final = 0x80
_TRUE: Final = _Element(0x01, b"\xff")
_BASIC_CONSTRAINTS: Final = _Element(0x06, b"\x55\x1d\x13")
_KEY_USAGE: Final = _Element(0x06, b"\x55\x1d\x0f")
_ALTERNATIVE_NAMES: Final = _Element(0x06, b"\x55\x1d\x11")
_EMPTY_SEQUENCE: Final = b"\x30\x00"
# The position of each element on the way to the list of extensions: the
# certificate, its signed part, that part's last field, and the field's only content.
_PATH_TO_EXTENSIONS: Final = (0, 0, -1, 0)


def read_extensions(certificate: x509.Certificate) -> x509.Extensions:
    """
    Return a certificate's extensions.

    Raises one of ``PARSE_ERRORS`` if an extension is malformed.
    """
    try:
        return certificate.extensions
    except ValueError:
        der = _correct(certificate.public_bytes(Encoding.DER), _PATH_TO_EXTENSIONS)
        return x509.load_der_x509_certificate(der).extensions


def find_extension[Extension: x509.ExtensionType](
    certificate: x509.Certificate, kind: type[Extension]
) -> Extension | None:
    """
    Return the value of one of a certificate's extensions, or None if it is absent.

    Raises one of ``PARSE_ERRORS`` if any extension is malformed.
    """
    try:
        return read_extensions(certificate).get_extension_for_class(kind).value
    except x509.ExtensionNotFound:
        return None


def value_tags(name: x509.Name) -> Iterator[int]:
    """Yield the ASN.1 tag of each value in a name, which cryptography keeps private."""
    (sequence,) = _decode(name.public_bytes())
    for part in _decode(sequence.content):
        for attribute in _decode(part.content):
            _, value = _decode(attribute.content)
            yield value.tag


def _correct(der: bytes, path: tuple[int, ...]) -> bytes:
    elements = list(_decode(der))
    if not path:
        return _encode(filter(None, map(_correct_extension, elements)))
    tag, content = elements[path[0]]
    elements[path[0]] = _Element(tag, _correct(content, path[1:]))
    return _encode(elements)


def _correct_extension(extension: _Element) -> _Element | None:
    *head, (tag, value) = _decode(extension.content)
    if head == [_ALTERNATIVE_NAMES] and value == _EMPTY_SEQUENCE:
        return None
    if _BASIC_CONSTRAINTS in head:
        (constraints,) = _decode(value)
        if _TRUE not in _decode(constraints.content):
            value = _EMPTY_SEQUENCE  # Drop an explicit CA:FALSE, and its path length.
    elif _KEY_USAGE in head:
        # Keep 7 bits: encipherOnly and decipherOnly may lack their keyAgreement.
        ((bits_tag, (_unused_bits, first, *_)),) = _decode(value)
        value = _encode([_Element(bits_tag, bytes((1, first & ~1)))])
    return _Element(extension.tag, _encode([*head, _Element(tag, value)]))


def _decode(der: bytes) -> Iterator[_Element]:
    """:raises ValueError: the data is truncated."""
    end = 0
    while end < len(der):
        tag, length = der[end : end + 2]
        start = end + 2
        if length >= _LONG_LENGTH:
            start += length - _LONG_LENGTH
            length = int.from_bytes(der[end + 2 : start])
        if (end := start + length) > len(der):
            raise ValueError("a certificate extension is truncated")
        yield _Element(tag, der[start:end])


def _encode(elements: Iterable[_Element]) -> bytes:
    der = bytearray()
    for tag, content in elements:
        length = len(content)
        der.append(tag)
        if length < _LONG_LENGTH:
            der.append(length)
        else:
            size = (length.bit_length() + 7) // 8
            der += bytes((_LONG_LENGTH + size,)) + length.to_bytes(size)
        der += content
    return bytes(der)
