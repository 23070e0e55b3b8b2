"""Builds the TLS context for clients from the `tls-*` options, also after CONFIG SET."""

import logging
import math
import os
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from cluster.transport.tls import CertificateDates, read_dates
from meridian_resp.config.choices import ClientCertificates
from meridian_resp.config.errors import ValueRefusedError
from meridian_resp.config.settings import Settings

logger = logging.getLogger(__name__)

_OPTIONS: Final = (
    "tls-cert-file", "tls-key-file", "tls-key-file-pass", "tls-ca-cert-file", "tls-ca-cert-dir",
    "tls-auth-clients", "tls-protocols", "tls-ciphers", "tls-port", "tls-replication",
)  # fmt: skip
_VERIFY_MODES: Final = {
    ClientCertificates.NO: ssl.CERT_NONE,
    ClientCertificates.YES: ssl.CERT_REQUIRED,
    ClientCertificates.OPTIONAL: ssl.CERT_OPTIONAL,
}
#: The names of Redis. Versions before 1.2 are never used.
_VERSIONS: Final = {
    "tlsv1": None,
    "tlsv1.1": None,
    "tlsv1.2": ssl.TLSVersion.TLSv1_2,
    "tlsv1.3": ssl.TLSVersion.TLSv1_3,
}


class TlsContextSource:
    """Has the context for new connections. Existing connections keep theirs.

    Raises:
        OSError: see `load_context`.
    """

    def __init__(self, settings: Settings, wall_ms: Callable[[], int]) -> None:
        self._settings = settings
        self._wall_ms = wall_ms
        self._context: ssl.SSLContext | None = None
        self._dates: CertificateDates | None = None
        self._logged_problem = ""
        if settings.tls_port:
            self._load()
        elif self._is_certificate_used:
            with suppress(OSError):  # the link to the primary reports it, and tries again
                self._load()
        for name in _OPTIONS:
            # As in Redis, setting the same path reads a renewed file.
            settings.on_set(name, self._reload)

    def current(self) -> ssl.SSLContext:
        assert self._context is not None, "only used with tls-port"
        self._log_problem()
        return self._context

    def remaining_s(self) -> float:
        """Returns the time until the certificate in use expires; infinity without one."""
        if self._dates is None or not self._is_certificate_used:
            return math.inf
        return self._dates.remaining_s(self._wall_ms())

    @property
    def _is_certificate_used(self) -> bool:
        settings = self._settings
        return bool(settings.tls_port or (settings.tls_replication and settings.tls_cert_file))

    def _reload(self) -> None:
        try:
            if self._settings.tls_replication:
                load_replica_context(self._settings)  # or only the next connection would fail
            if self._is_certificate_used:
                self._load()
        except OSError as failure:
            logger.warning("The TLS configuration is not changed: %s", failure)
            raise ValueRefusedError(
                "Unable to update TLS configuration. Check server logs."
            ) from None

    def _load(self) -> None:
        """Some clients ignore wrong dates, so they are refused only in place of valid ones."""
        context = load_context(self._settings) if self._settings.tls_port else self._context
        path = self._settings.located(self._settings.tls_cert_file)
        dates, now_ms = read_dates(path), self._wall_ms()
        problem = dates.problem(now_ms)
        if problem and self._dates is not None and not self._dates.problem(now_ms):
            raise OSError(f"tls-cert-file {path} {problem}")
        self._context, self._dates, self._logged_problem = context, dates, ""
        self._log_problem()

    def _log_problem(self) -> None:
        assert self._dates is not None, "only used with a certificate"
        problem = self._dates.problem(self._wall_ms())
        if problem and problem != self._logged_problem:
            path = self._settings.located(self._settings.tls_cert_file)
            text = "tls-cert-file %s %s, so clients that check it cannot connect"
            if not self._settings.tls_port:
                text = "tls-cert-file %s %s, so a primary that checks it refuses this replica"
            logger.warning(text, path, problem)
        self._logged_problem = problem


def load_context(settings: Settings) -> ssl.SSLContext:
    """Reads the certificates and the key.

    Raises:
        OSError: an option or a file is missing or invalid. The message names it.
    """
    context = _new_context(ssl.PROTOCOL_TLS_SERVER, settings)
    _load_certificate(context, settings)
    _load_authorities(context, settings)
    return context


def load_replica_context(settings: Settings) -> ssl.SSLContext:
    """Like `load_context`, for the link to a primary. As in Redis, its name is not checked."""
    if not (settings.tls_ca_cert_file or settings.tls_ca_cert_dir):
        raise OSError("tls-replication needs tls-ca-cert-file or tls-ca-cert-dir")
    context = _new_context(ssl.PROTOCOL_TLS_CLIENT, settings)
    context.check_hostname = False
    if settings.tls_cert_file:
        _load_certificate(context, settings)
    _load_authorities(context, settings)
    context.verify_mode = ssl.CERT_REQUIRED
    return context


def _new_context(protocol: int, settings: Settings) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.minimum_version, context.maximum_version = _version_range(settings.tls_protocols)
    if settings.tls_ciphers:
        try:
            context.set_ciphers(settings.tls_ciphers)
        except ssl.SSLError, ValueError:
            raise OSError(f"tls-ciphers selects no cipher: {settings.tls_ciphers}") from None
    return context


def _version_range(text: str) -> tuple[ssl.TLSVersion, ssl.TLSVersion]:
    names = text.lower().split() or [*_VERSIONS]
    versions = [version for version in map(_VERSIONS.get, names) if version is not None]
    if not versions or not _VERSIONS.keys() >= set(names):
        raise OSError(f"tls-protocols must be TLSv1.2, TLSv1.3 or both, not {text}")
    return min(versions), max(versions)


def _load_certificate(context: ssl.SSLContext, settings: Settings) -> None:
    certificate, key = map(settings.located, (settings.tls_cert_file, settings.tls_key_file))
    if not certificate or not key:
        option = "tls-port" if settings.tls_port else "tls-replication with a certificate"
        raise OSError(f"{option} needs tls-cert-file and tls-key-file")
    try:
        # Without a password argument, OpenSSL would ask for one on the terminal.
        context.load_cert_chain(certificate, key, settings.tls_key_file_pass)
    except (ssl.SSLError, ValueError) as failure:
        raise OSError(
            f"tls-cert-file {certificate} and tls-key-file {key} are not a certificate and its key"
            f" in PEM, or tls-key-file-pass is wrong: {failure}"
        ) from None
    except OSError as failure:
        raise OSError(
            f"cannot read tls-cert-file {certificate} or tls-key-file {key}: {failure.strerror}"
        ) from None


def _load_authorities(context: ssl.SSLContext, settings: Settings) -> None:
    file, directory = map(settings.located, (settings.tls_ca_cert_file, settings.tls_ca_cert_dir))
    context.verify_mode = _VERIFY_MODES[settings.tls_auth_clients]
    if not file and not directory:
        if settings.tls_auth_clients is not ClientCertificates.NO:
            raise OSError("tls-port needs tls-ca-cert-file, -dir, or tls-auth-clients no")
        return
    if directory and not os.path.isdir(directory):
        raise OSError(f"tls-ca-cert-dir {directory} is not a directory")
    if directory and not os.access(directory, os.X_OK):  # OpenSSL opens it only for a handshake
        raise OSError(f"tls-ca-cert-dir {directory} cannot be read by the user of the server")
    try:
        context.load_verify_locations(file or None, directory or None)
    except OSError as failure:
        raise OSError(f"cannot use tls-ca-cert-file {file}: {failure.strerror}") from None
