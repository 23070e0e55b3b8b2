"""The rows of the table in `parameters.py` that configure TLS for clients."""

# The rows are laid out by hand, like lines of a table.
# fmt: off

import attrs

from meridian_resp.config.choices import ClientCertificates
from meridian_resp.config.parameter import Change, Section, choice, integer, path, row
from meridian_resp.config.values import SecretType, TextType


@attrs.define(eq=False, kw_only=True)
class TlsParameters:
    tls_port: int = integer(
        "tls-port", 0, 0, 65535, Section.TLS,
        "TCP port for clients that use TLS, at the addresses of bind; 0 disables it.",
    )
    tls_cert_file: str = path(
        "tls-cert-file", "", Section.TLS,
        "Certificate chain (PEM) of the server. CONFIG SET of a file's option reads all files"
        " again, for new connections.", change=Change.LIVE,
    )
    tls_key_file: str = path(
        "tls-key-file", "", Section.TLS, "Private key (PEM) of the server.", change=Change.LIVE,
    )
    tls_key_file_pass: bytes = row(
        "tls-key-file-pass", SecretType(), b"", Section.TLS, "Password of an encrypted key.",
    )
    tls_ca_cert_file: str = path(
        "tls-ca-cert-file", "", Section.TLS,
        "Certificates (PEM) of the authorities that sign those of clients.", change=Change.LIVE,
    )
    tls_ca_cert_dir: str = path(
        "tls-ca-cert-dir", "", Section.TLS,
        "Directory with such certificates, prepared by `openssl rehash`.", change=Change.LIVE,
    )
    tls_auth_clients: ClientCertificates = choice(
        "tls-auth-clients", ClientCertificates.YES, Section.TLS,
        "Whether clients must show a certificate. With optional, a wrong one is still refused.",
    )
    tls_protocols: str = row(
        "tls-protocols", TextType("TEXT"), "", Section.TLS,
        "TLSv1.2, TLSv1.3, or both if empty. Older versions may be named, but are never used.",
    )
    tls_ciphers: str = row(
        "tls-ciphers", TextType("TEXT"), "", Section.TLS,
        "Ciphers for TLS 1.2, in the notation of OpenSSL. If empty, those that Python allows.",
    )
    cluster_announce_tls_port: int = integer(
        "cluster-announce-tls-port", 0, 0, 65535, Section.TLS,
        "Port at which TLS clients reach this node of a cluster; the value of tls-port if 0.",
    )
