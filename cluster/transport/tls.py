"""Mutual TLS for a link, on memory buffers.

Both sides must present a certificate from the cluster's authority. Host names are not checked,
because nodes change their addresses; the handshake inside TLS identifies the node. Invalid input
sets `failure` and raises nothing.
"""

import base64
import contextlib
import math
import re
import ssl
from datetime import datetime
from pathlib import Path
from typing import Final

from attrs import frozen

_READ_BYTES: Final = 1 << 16
#: What OpenSSL reads as a certificate. Only a byte order mark may precede it on its line.
_CERTIFICATE: Final = re.compile(
    rb"^(?:\xef\xbb\xbf)?-----BEGIN (TRUSTED |X509 )?CERTIFICATE-----(.*?)-----END", re.S | re.M
)
#: The field `validity` in DER: the first sequence of two times.
_VALIDITY: Final = re.compile(rb"\x30[\x1e\x20\x22]" + rb"(\x17\x0d\d{12}Z|\x18\x0f\d{14}Z)" * 2)
#: The bytes before the key identifiers of subject and issuer (RFC 5280, section 4.2.1).
_SUBJECT_KEY: Final = re.compile(rb"\x06\x03\x55\x1d\x0e\x04.(?=\x04)", re.S)
_ISSUER_KEY: Final = re.compile(
    rb"\x06\x03\x55\x1d\x23\x04(?:\x82.|\x81)?.\x30(?:\x82.|\x81)?.(?=\x80)", re.S
)


@frozen
class TlsContexts:
    """The contexts for outgoing and incoming links."""

    client: ssl.SSLContext
    server: ssl.SSLContext

    def start(self, *, is_outgoing: bool) -> TlsSession:
        return TlsSession(self.client if is_outgoing else self.server)


@frozen
class CertificateDates:
    """The Unix times between which a certificate is valid."""

    first_s: float
    last_s: float

    def problem(self, now_ms: int) -> str:
        """Returns "has expired", "is not yet valid" or nothing."""
        if now_ms / 1000 < self.first_s:
            return "is not yet valid"
        return "has expired" if now_ms / 1000 > self.last_s else ""

    def remaining_s(self, now_ms: int) -> float:
        return self.last_s - now_ms / 1000


def load_tls(*, certificate: str, key: str, authority: str) -> TlsContexts:
    """Loads the PEM files of certificate chain, key and authority.

    Raises:
        OSError: a file is unreadable or invalid. The message names it.
    """
    for path in (certificate, key, authority):
        with open(path, "rb"):  # the errors of ssl do not name the file
            pass
    contexts = []
    for protocol in (ssl.PROTOCOL_TLS_CLIENT, ssl.PROTOCOL_TLS_SERVER):
        context = ssl.SSLContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.options |= ssl.OP_NO_RENEGOTIATION
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        try:
            # Without a password argument, OpenSSL would ask for one on the terminal.
            context.load_cert_chain(certificate, key, password="")
        except ssl.SSLError as failure:
            text = f"{certificate} and {key} are not a certificate and its unencrypted key in PEM"
            raise OSError(f"{text}: {failure}") from None
        try:
            context.load_verify_locations(authority)
        except ssl.SSLError as failure:
            raise OSError(f"{authority} holds no certificates in PEM: {failure}") from None
        contexts.append(context)
    return TlsContexts(*contexts)


def read_dates(certificate: str, authority: str = "", *, now_ms: int = 0) -> CertificateDates:
    """Reads the dates of the first certificate of a PEM file.

    `ssl` does not show the dates of its own certificates. If none are found, there are no limits.

    Args:
        authority: the file of trusted certificates. With it, the result is the period in which
            the certificate and all its issuers are valid. Signatures are not checked.
        now_ms: the current time. Like OpenSSL, this prefers the first issuer that is valid now.

    Raises:
        OSError: a file cannot be read.
    """
    chain = _read_certificates(certificate)
    if not chain:
        return CertificateDates(-math.inf, math.inf)
    if not authority:
        return chain[0].dates
    return _dates_with_issuers(chain[0], _read_certificates(authority), chain[1:], now_ms / 1000)


@frozen
class _Certificate:
    """In DER, the name of the issuer precedes the dates, and that of the subject follows them.

    Attributes:
        issuer_key, subject_key: the key identifiers, or empty.
        has_trust_settings: it is a TRUSTED CERTIFICATE, which may need no issuer.
    """

    up_to_issuer: bytes
    dates: CertificateDates
    subject: bytes
    issuer_key: bytes
    subject_key: bytes
    has_trust_settings: bool

    def is_issued_by(self, other: _Certificate) -> bool:
        """Prefers keys: authorities can share a name, and a name has several encodings."""
        if self.issuer_key and other.subject_key:
            return self.issuer_key == other.subject_key
        return self.up_to_issuer.endswith(other.subject)


def _dates_with_issuers(
    signed: _Certificate, trusted: list[_Certificate], chain: list[_Certificate], now_s: float
) -> CertificateDates:
    """Like OpenSSL, looks in the chain only if no trusted certificate is the issuer."""
    issuers = [*filter(signed.is_issued_by, trusted)] or [*filter(signed.is_issued_by, chain)]
    if not issuers or signed.is_issued_by(signed) or signed.has_trust_settings:
        return signed.dates
    # Issuers can form a cycle.
    trusted, chain = ([it for it in some if it not in issuers] for some in (trusted, chain))
    periods = []
    for issuer in issuers:
        periods.append(_dates_with_issuers(issuer, trusted, chain, now_s))
        # OpenSSL takes the first valid issuer, even if the rest of its chain has expired.
        is_valid = issuer.dates.first_s <= now_s < issuer.dates.last_s
        if is_valid and issuer.dates.last_s > max(period.last_s for period in periods):
            break
    return CertificateDates(
        max(signed.dates.first_s, min(period.first_s for period in periods)),
        min(signed.dates.last_s, max(period.last_s for period in periods)),
    )


def _read_certificates(path: str) -> list[_Certificate]:
    """Returns the certificates of a PEM file up to the first one that it cannot decode."""
    certificates = []
    with contextlib.suppress(ValueError, IndexError):
        for label, text in _CERTIFICATE.findall(Path(path).read_bytes()):
            der = base64.b64decode(text)
            if not (found := _VALIDITY.search(der)):
                break
            certificates.append(
                _Certificate(
                    up_to_issuer=der[: found.start()],
                    dates=CertificateDates(*map(_unix_s, found.groups())),
                    subject=_first_element(der[found.end() :]),
                    issuer_key=_key_identifier(_ISSUER_KEY, der),
                    subject_key=_key_identifier(_SUBJECT_KEY, der),
                    has_trust_settings=label == b"TRUSTED ",
                )
            )
    return certificates


def _key_identifier(prefix: re.Pattern[bytes], der: bytes) -> bytes:
    """Returns the identifier without its tag, which differs between subject and issuer."""
    found = prefix.search(der)
    return _first_element(der[found.end() :])[1:] if found else b""


def _first_element(der: bytes) -> bytes:
    """Returns the first element with its tag and length (X.690, section 8.1.3)."""
    if der[1] < 0x80:
        return der[: 2 + der[1]]
    start = 2 + der[1] - 0x80
    return der[: start + int.from_bytes(der[2:start])]


def _unix_s(time: bytes) -> float:
    """Decodes a UTCTime or GeneralizedTime with its tag (RFC 5280, section 4.1.2.5)."""
    digits = time[2:].decode()
    century = "" if time[0] == 0x18 else "19" if digits >= "50" else "20"
    return datetime.strptime(century + digits, "%Y%m%d%H%M%S%z").timestamp()


class TlsSession:
    """One side of a TLS connection.

    Attributes:
        is_established: this side has finished the TLS handshake.
        is_ended: the peer has closed the session.
        failure: why the session failed; otherwise empty.
    """

    def __init__(self, context: ssl.SSLContext) -> None:
        self._inbound = ssl.MemoryBIO()
        self._outbound = ssl.MemoryBIO()
        is_server = context.protocol == ssl.PROTOCOL_TLS_SERVER
        self._tls = context.wrap_bio(self._inbound, self._outbound, server_side=is_server)
        self._waiting: list[bytes | memoryview] = []
        self.is_established = False
        self.is_ended = False
        self.failure = ""
        self._feed_handshake()

    def receive(self, data: bytes) -> bytes:
        """Returns the plaintext that these bytes complete."""
        if self.failure or self.is_ended:
            return b""
        self._inbound.write(data)
        if not self.is_established:
            self._feed_handshake()
            if not self.is_established:
                return b""
        plain: list[bytes] = []
        try:
            # OpenSSL takes one record at a time from the buffer, and returns all of its plaintext.
            while self._inbound.pending and not self.is_ended:
                plain.append(self._tls.read(_READ_BYTES))
                self.is_ended = not plain[-1]
        except ssl.SSLWantReadError:
            pass  # no further complete record
        except ssl.SSLZeroReturnError:
            self.is_ended = True
        except ssl.SSLError as failure:
            self._fail(failure)
        return b"".join(plain)

    def send(self, plain: bytes | memoryview) -> None:
        """Encrypts plaintext, or buffers it until the TLS handshake is done."""
        if self.failure:
            return
        if not self.is_established:
            self._waiting.append(plain)
            return
        try:
            self._tls.write(plain)
        except ssl.SSLError as failure:
            self._fail(failure)

    def close(self) -> None:
        """Adds the alert that ends the session to the bytes to send."""
        if self.is_established and not self.failure:
            with contextlib.suppress(ssl.SSLError):  # the peer's alert is not awaited
                self._tls.unwrap()

    def take(self) -> bytes:
        """Removes and returns the bytes to send."""
        return self._outbound.read()

    @property
    def has_output(self) -> bool:
        return self._outbound.pending > 0

    def _feed_handshake(self) -> None:
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return
        except ssl.SSLError as failure:
            self._fail(failure)
            return
        self.is_established = True
        waiting, self._waiting = b"".join(self._waiting), []
        if waiting:
            self.send(waiting)

    def _fail(self, failure: ssl.SSLError) -> None:
        reason = failure.reason or failure.strerror or "failed"
        self.failure = reason.lower().replace("_", " ")
        if isinstance(failure, ssl.SSLCertVerificationError):
            self.failure += f": {failure.verify_message}"
