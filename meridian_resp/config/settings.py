"""The settings of a running server, with typed attributes, and CONFIG SET.

Invariants: an attribute has a value that its type allows; CONFIG SET changes all named options or
none; an option that a component must apply cannot change before the component has registered.
"""

import contextlib
import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import attrs

from meridian_resp.config.directives import reason_ignored
from meridian_resp.config.errors import (
    RefusedChangeError,
    UnknownParameterError,
    ValueRefusedError,
)
from meridian_resp.config.parameter import Change, Parameter
from meridian_resp.config.parameters import PARAMETERS, Parameters, find
from meridian_resp.config.sources import Origin, Provenance
from meridian_resp.config.user_files import Users
from meridian_resp.config.users import DEFAULT_USER

ChangeHook = Callable[[], None]

_DEFAULT = Provenance(Origin.DEFAULT)


@attrs.define(eq=False, kw_only=True)
class Settings(Parameters):
    """All options of a running server.

    `Settings()` has the defaults, and every attribute can be given by keyword, which tests use.
    `loading.load` creates the settings from a command line and files.

    Attributes:
        config_file: the file that CONFIG REWRITE changes, if there is one.
        start_warnings: paragraphs to log once logging is set up.
        is_like_redis: whether the defaults are those of Redis.
        worker: the number of this worker; 0 if the process is not a worker.
    """

    config_file: Path | None = None
    start_warnings: tuple[str, ...] = ()
    is_like_redis: bool = False
    worker: int = 0
    #: By attribute, the server's values of the options for which a worker has its own.
    _configured: dict[str, object] = attrs.field(factory=dict, init=False)
    _provenances: dict[str, Provenance] = attrs.field(factory=dict, init=False)
    _hooks: dict[str, list[ChangeHook]] = attrs.field(factory=dict, init=False)
    _reloads: dict[str, ChangeHook] = attrs.field(factory=dict, init=False)

    def origin(self, name: str) -> Provenance:
        """Where the value of an option came from.

        Raises:
            KeyError: no such option.
        """
        return self._provenances.get(_known(name).attribute, _DEFAULT)

    def record_provenances(self, provenances: Mapping[str, Provenance]) -> None:
        """Records the origins of values that were set directly, by attribute."""
        self._provenances.update(provenances)

    def value(self, parameter: Parameter) -> object:
        """The value of a row of the table."""
        value: object = getattr(self, parameter.attribute)
        return value

    def replace_for_worker(self, values: Mapping[str, object]) -> None:
        """Sets options by name. CONFIG shows and writes the old values, and cannot change them."""
        for name, value in values.items():
            parameter = _known(name)
            self._configured[parameter.attribute] = self.value(parameter)
            setattr(self, parameter.attribute, value)

    def as_configured(self) -> Settings:
        """Returns a copy without hooks, and without the values of `replace_for_worker`."""
        copy = attrs.evolve(self, worker=0, user=dict(self.user))
        for attribute, value in self._configured.items():
            setattr(copy, attribute, value)
        copy.record_provenances(self._provenances)
        return copy

    @property
    def server_dir(self) -> str:
        """The option `dir` as it was given. In a worker, `dir` is a subdirectory of it."""
        return str(self._configured.get("dir", self.dir))

    @property
    def has_redis_dir(self) -> bool:
        """Whether `dir` is given, and the defaults are those of Redis."""
        return self.is_like_redis and self.origin("dir").origin is not Origin.DEFAULT

    def located(self, path: str) -> str:
        """Resolves the path of `logfile`, `unixsocket`, `aclfile` or a `tls-*` option.

        With the defaults of Redis and an explicit `dir`, the path is relative to `dir`.
        """
        return os.path.join(self.server_dir, path) if path and self.has_redis_dir else path

    def shown(self, name: bytes) -> bytes | None:
        """The value as CONFIG GET returns it; None for unknown and hidden options."""
        parameter = find(name.decode("utf-8", "surrogateescape"))
        if parameter is None or not self._is_visible(parameter):
            return None
        value = self._configured.get(parameter.attribute, self.value(parameter))
        text: str = parameter.type.format(value)
        return text.encode("utf-8", "surrogateescape")

    def on_change(self, name: str, hook: ChangeHook) -> None:
        """Calls `hook` after CONFIG SET has given the option another value.

        The hook reads the new value from these settings. If it raises `ValueRefusedError`, the
        whole CONFIG SET is undone. A hook of several options is called once per CONFIG SET.

        Raises:
            KeyError: no such option.
        """
        self._hooks.setdefault(_known(name).attribute, []).append(hook)

    def on_set(self, name: str, reload: ChangeHook) -> None:
        """Like `on_change`, for a hook that reads files. It is also called for an equal value.

        It runs after all other hooks, since it cannot be undone: the old files may be gone.
        """
        self._reloads[_known(name).attribute] = reload

    def change(self, pairs: Sequence[tuple[bytes, bytes]]) -> None:
        """Applies CONFIG SET to all pairs or to none.

        Raises:
            ChangeError: a name or a value is refused; no option has changed.
        """
        requests = self._resolve(pairs)
        before = {request.parameter: self.value(request.parameter) for request in requests}
        before[_USER] = self.user
        for request in requests:
            try:
                setattr(self, request.parameter.attribute, self._parse(request))
            except ValueRefusedError as error:
                self._restore(before)
                raise RefusedChangeError(request.name, error.reason) from None
        # The same password is set again too, because ACL SETUSER may have changed the user.
        sets_password = _REQUIREPASS in before and (self.requirepass or before[_REQUIREPASS])
        if sets_password and DEFAULT_USER in self.user:
            changed = self.default_user.with_password(self.requirepass)
            self.user = {**self.user, DEFAULT_USER: changed}
        self._call_hooks(requests, before)
        for request in requests:
            self._provenances[request.parameter.attribute] = Provenance(Origin.RUN_TIME)

    def change_users(self, users: Users) -> None:
        """Replaces the option `user`, and calls its hooks.

        Raises:
            RefusedChangeError: a hook has refused; no user has changed.
        """
        before, self.user = self.user, users
        self._call_hooks([_Request(name="user", parameter=_USER, words=[])], {_USER: before})

    def _resolve(self, pairs: Sequence[tuple[bytes, bytes]]) -> list[_Request]:
        """Looks up all names before any value is parsed, as Redis does."""
        requests: list[_Request] = []
        for name_given, value in pairs:
            name = name_given.decode("utf-8", "surrogateescape")
            parameter = find(name)
            if parameter is None or not self._is_visible(parameter):
                reason = reason_ignored(name)
                if reason is None:
                    raise UnknownParameterError(name)
                raise RefusedChangeError(name, reason)
            if not self._is_changeable(parameter):
                raise RefusedChangeError(name, "can't set immutable config")
            if any(request.name == name.lower() for request in requests):
                raise RefusedChangeError(name, "duplicate parameter")
            text = value.decode("utf-8", "surrogateescape")
            words = text.split(" ") if parameter.type.several else [text]
            requests.append(_Request(name=name.lower(), parameter=parameter, words=words))
        return requests

    def _is_visible(self, parameter: Parameter) -> bool:
        is_node_secret = self.cluster_enabled and parameter.name == "masterauth"
        return parameter.visible and not is_node_secret

    def _is_changeable(self, parameter: Parameter) -> bool:
        if parameter.attribute in self._configured:
            return False
        if self.cluster_enabled and parameter.name == "tls-replication":
            return False  # it would not encrypt the connections between nodes
        if parameter.change is Change.HOOK:
            return parameter.attribute in self._hooks
        return parameter.change is Change.LIVE

    def _parse(self, request: _Request) -> object:
        parameter = request.parameter
        value: object = parameter.type.parse(request.words, self.value(parameter))
        reason = parameter.ignored.get(parameter.type.format(value))
        if reason is not None:
            raise ValueRefusedError(reason)
        return value

    def _restore(self, before: Mapping[Parameter, object]) -> None:
        for parameter, value in before.items():
            setattr(self, parameter.attribute, value)

    def _call_hooks(
        self, requests: Sequence[_Request], before: Mapping[Parameter, object]
    ) -> None:
        """Calls the hooks of the changed options.

        If a hook refuses, all values are restored and the earlier hooks are called again.
        """
        due: dict[ChangeHook, str] = {}
        for request in requests:
            if self.value(request.parameter) != before[request.parameter]:
                for hook in self._hooks.get(request.parameter.attribute, ()):
                    due.setdefault(hook, request.name)
        for request in requests:
            if reload := self._reloads.get(request.parameter.attribute):
                due.setdefault(reload, request.name)
        called: list[ChangeHook] = []
        for hook, name in due.items():
            try:
                hook()
            except ValueRefusedError as error:
                self._restore(before)
                for earlier in called:
                    with contextlib.suppress(ValueRefusedError):  # the others are still undone
                        earlier()
                raise RefusedChangeError(name, error.reason) from None
            called.append(hook)


@attrs.frozen(kw_only=True)
class _Request:
    """A name and a value of CONFIG SET."""

    name: str
    parameter: Parameter
    words: list[str]


#: The names that CONFIG GET returns for `*`, with aliases.
SHOWN_NAMES = tuple(
    name.encode() for parameter in PARAMETERS if parameter.visible for name in parameter.names
)


def _known(name: str) -> Parameter:
    parameter = find(name)
    if parameter is None:
        raise KeyError(f"no option has the name {name}")
    return parameter


_USER = _known("user")
_REQUIREPASS = _known("requirepass")
