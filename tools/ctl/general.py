"""The options of all `meridian-ctl` commands, and the connection that they describe."""

from __future__ import annotations

import argparse

from tools.connection import TIMEOUT_S, Address, Connection, parse_address

PASSWORD_VARIABLE = "MERIDIAN_PASSWORD"


def add_general(
    parser: argparse.ArgumentParser, *, server: object, password: object, json: object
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
        "--password",
        default=password,
        help=f"password; the variable {PASSWORD_VARIABLE} is safer",
    )
    parser.add_argument(
        "--json", action="store_true", default=json, help="one JSON object per line"
    )


def address(text: str) -> Address:
    try:
        return parse_address(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from error


def connect(options: argparse.Namespace, *, timeout_s: float = TIMEOUT_S) -> Connection:
    """Connects to the server given by `--server`, and logs in if there is a password.

    Raises:
        ConnectionLost: the server cannot be reached.
        ErrorReply: the password is wrong.
    """
    return log_in(options.server, options.password, timeout_s=timeout_s)


def log_in(address: Address, password: str, *, timeout_s: float = TIMEOUT_S) -> Connection:
    """Connects to a server, and logs in if there is a password.

    Raises:
        ConnectionLost: the server cannot be reached.
        ErrorReply: the password is wrong.
    """
    connection = Connection(address, timeout_s=timeout_s)
    if password:
        try:
            connection.call("AUTH", password)
        except Exception:
            connection.close()
            raise
    return connection
