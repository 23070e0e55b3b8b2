"""Changes of the map that somebody asked for: a proposal, then the answer.

Whoever asks is answered once, by what the metadata log made of the command, or by a refusal that
says that nobody knows: a proposal that got lost may still come to be.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from cluster.control import requests as r
from cluster.control.asking import (
    wanted_by,
)
from cluster.control.parts import Parts
from cluster.metadata.commands import MapCommand
from cluster.metadata.events import Propose, Result
from cluster.metadata.values import CommandResult

OnResult = Callable[[CommandResult | None, str], None]

UNKNOWN_TEXT = "ERR The change may have been made ({reason})"


class Proposals:
    """The proposals of one node."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self._waiting: dict[int, OnResult] = {}
        self._token = 0

    def ask(self, token: int, request: r.Request) -> None:
        """Do what is asked of a member of a formed cluster."""
        wanted = wanted_by(request, self._parts.own_id)
        if isinstance(wanted, r.RequestRefused):
            self._parts.answer(token, wanted)
        else:
            self.propose_for(token, wanted)

    def propose_for(self, token: int, command: MapCommand) -> None:
        """Propose a command, and answer a request with its outcome."""
        self.propose(command, partial(self._answer, token))

    def propose(self, command: MapCommand, on_result: OnResult) -> None:
        """Propose a command; `on_result` gets its result, or None and why nobody knows."""
        self._token += 1
        self._waiting[self._token] = on_result
        self._parts.log.handle(Propose(self._token, command), self._parts.now)

    def result(self, result: Result) -> None:
        """Take the outcome of a proposal."""
        on_result = self._waiting.pop(result.token)
        on_result(result.result, result.reason)

    def _answer(self, token: int, result: CommandResult | None, reason: str) -> None:
        answer: r.Answer
        if result is None:
            answer = r.RequestRefused(UNKNOWN_TEXT.format(reason=reason), is_unknown=True)
        elif result.is_applied:
            answer = r.Done(result.text, result.epoch)
        else:
            answer = r.RequestRefused(f"ERR {result.text}")
        self._parts.answer(token, answer)
