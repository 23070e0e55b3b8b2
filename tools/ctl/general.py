"""The options of all `meridian-ctl` commands, and the connection that they describe."""

import argparse
import ssl
from functools import partial
from typing import NoReturn

from tools.connection import TIMEOUT_S, Address, Connection, parse_address, reason
from tools.ctl.output import Failure, print_remark

PASSWORD_VARIABLE = "MERIDIAN_PASSWORD"
USER_VARIABLE = "MERIDIAN_USER"
_TLS_FILES = {
    "cacert": "authority of the server's certificate; implies --tls [those of the system]",
    "cert": "certificate of this client; implies --tls",
    "key": "its private key [in the file of --cert]",
}
#: Options of redis-cli. Without them, argparse would report their values as unknown commands.
_REPLACEMENTS = {"-p": "--server HOST:PORT", "-s": "--server PATH", "-a": "--password"}


def add_general(
    parser: argparse.ArgumentParser,
    *,
    server: object,
    user: object,
    password: object,
    json: object,
) -> None:
    """Adds the options. Pass `argparse.SUPPRESS` to keep values given before the command name."""
    parser.add_argument(
        "--server",
        type=address,
        default=server,
        metavar="HOST:PORT",
        help="address or Unix socket of the server [127.0.0.1:7401]",
    )
    parser.add_argument(
        "--user", default=user, help=f"name of the user, or the variable {USER_VARIABLE} [default]"
    )
    parser.add_argument(
        "--password",
        default=password,
        help=f"password; the variable {PASSWORD_VARIABLE} is safer",
    )
    parser.add_argument(
        "--json", action="store_true", default=json, help="one JSON object per line"
    )
    for name, text in _TLS_FILES.items():
        parser.add_argument(f"--{name}", default=argparse.SUPPRESS, metavar="FILE", help=text)
    parser.add_argument(
        "--tls",
        action="store_true",
        default=argparse.SUPPRESS,
        help="use TLS; the server's certificate must name the host of --server",
    )
    for name, replacement in _REPLACEMENTS.items():
        refuse = partial(_refuse, replacement)
        parser.add_argument(name, type=refuse, default=argparse.SUPPRESS, help=argparse.SUPPRESS)


def _refuse(replacement: str, _value: str) -> NoReturn:
    raise argparse.ArgumentTypeError(f"this is an option of redis-cli; use {replacement}")


def address(text: str) -> Address:
    try:
        return parse_address(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from error


def connect(options: argparse.Namespace, *, timeout_s: float = TIMEOUT_S) -> Connection:
    """Connects to the server given by `--server`, and logs in if there is a user or a password.

    Raises:
        ConnectionLost: the server cannot be reached.
        ErrorReply: the password is wrong.
    """
    return log_in(
        options.server, options.password, user=options.user, timeout_s=timeout_s, tls=_tls(options)
    )


def _tls(options: argparse.Namespace) -> ssl.SSLContext | None:
    """Returns the context that the options ask for. Raises Failure."""
    files = {name: getattr(options, name) for name in _TLS_FILES if name in options}
    if not files and "tls" not in options:
        return None
    if "key" in files and "cert" not in files:
        raise Failure("--key needs --cert", code=2)
    try:
        context = ssl.create_default_context(cafile=files.get("cacert"))
        # The strict checks refuse an authority made by a plain `openssl req -x509`, which the
        # server and redis-cli accept. The chain and the host name are still verified.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if "cert" in files:
            context.load_cert_chain(files["cert"], files.get("key"))
    except OSError as error:
        raise Failure(f"cannot use {', '.join(files.values())}: {reason(error)}") from error
    return context


def log_in(
    address: Address,
    password: str,
    *,
    user: str = "",
    timeout_s: float = TIMEOUT_S,
    tls: ssl.SSLContext | None = None,
) -> Connection:
    """Connects to a server, and logs in if there is a user or a password.

    Raises:
        ConnectionLost: the server cannot be reached.
        ErrorReply: the password is wrong.
    """
    connection = Connection(address, timeout_s=timeout_s, tls=tls, explain_wait=print_remark)
    if user or password:
        try:
            connection.call("AUTH", *([user] if user else []), password)
        except Exception:
            connection.close()
            raise
    return connection
