"""Builds the settings from defaults, configuration files and the command line, in this order."""

import os
import re
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import combinations
from pathlib import Path

import attrs

from cluster.journal.file_format import file_number
from cluster.journal.identity_file import DISPLAY_NAME
from cluster.journal.journal import DIRECTORY_NAME
from meridian_resp.config.command_line import CommandLine, parse_command_line, unknown_option
from meridian_resp.config.component_options import (
    gossip_host,
    gossip_port,
    is_limited_to_this_machine,
    protection_bypass,
)
from meridian_resp.config.directives import (
    is_plain_name,
    is_usual,
    reason_ignored,
    reason_refused,
    resembled_directive,
)
from meridian_resp.config.errors import StartError, ValueRefusedError
from meridian_resp.config.parameter import Parameter
from meridian_resp.config.parameters import PARAMETERS, Parameters, find
from meridian_resp.config.replica_parameters import PORT_MAX
from meridian_resp.config.settings import Settings
from meridian_resp.config.sources import (
    Assignment,
    Origin,
    Provenance,
    Sources,
    UnbalancedQuotesError,
    decode,
    parse_redis_conf,
    parse_toml,
    quote,
    read_text,
    split_words,
)
from meridian_resp.config.user_files import UsersType, read_acl_file
from meridian_resp.config.workers import broken_with_workers
from storage.filenames import parse_name

USERS_TWICE = "users can be defined by aclfile or by user, but not by both"
_OTHER_PASSWORDS = (
    "requirepass has no effect, because the rules of `user default` contain other passwords."
    " Remove one of the two."
)
_LOCAL_NODES_ONLY = (
    "protected-mode is on and there is no password: only clients and nodes on this machine can"
    " connect. Set requirepass and cluster-secret, or protected-mode no on a private network."
)
_SMALL_RESERVE = (
    "disk-reserve-mb is too small for the tables, so deleting keys may free no space on a full"
    " disk. Set it to at least {}, or lower table-size-mb and memtable-size-mb."
)


def load(arguments: Sequence[str]) -> Settings:
    """Builds the settings for a command line, given without the program's name.

    Raises:
        StartError: with all mistakes that were found.
    """
    return load_command_line(parse_command_line(arguments))


def load_command_line(line: CommandLine, *, like_redis: bool = False) -> Settings:
    """Builds the settings for a parsed command line.

    With `like_redis` the defaults are those of Redis even without a redis.conf.

    Raises:
        StartError: with all mistakes that were found.
    """
    is_toml = is_toml_file(line.file)
    settings = Settings()
    if not is_toml and (like_redis or line.file or line.reads_standard_input):
        settings.is_like_redis = True
        set_defaults(settings, from_redis_conf=True)
    if line.file:
        settings.config_file = Path(line.file).absolute()
    sources = _read_sources(line)
    applied = apply(sources.assignments, settings)
    problems = applied.problems
    if is_toml:
        problems += [unknown_key(given) for given in applied.unknown]
    settings.record_provenances(applied.provenances)
    settings.cluster_enabled |= bool(settings.workers)
    problems = problems or _load_acl_file(settings) or broken_relations(settings)
    problems += _paths_not_in_utf8(settings) + _ambiguous_directories(settings)
    problems += _overwritten_files(settings, sources.included)
    if problems:
        raise StartError(tuple(problems))
    settings.start_warnings = _warnings(line.file, applied)
    if settings.requirepass and not settings.default_user.accepts(settings.requirepass):
        settings.start_warnings += (_OTHER_PASSWORDS,)
    if settings.cluster_enabled and is_limited_to_this_machine(settings):
        settings.start_warnings += (_LOCAL_NODES_ONLY,)
    if warning := reserve_warning(settings):
        settings.start_warnings += (warning,)
    return settings


def reserve_warning(parameters: Parameters) -> str | None:
    """Returns a warning if no compaction may fit into `disk-reserve-mb`."""
    needed_mb = needed_reserve_mb(parameters)
    return _SMALL_RESERVE.format(needed_mb) if 0 < parameters.disk_reserve_mb < needed_mb else None


def _load_acl_file(settings: Settings) -> list[str]:
    """Sets the users of `aclfile`, if there is one; returns the problems."""
    if not settings.aclfile:
        return []
    if settings.user:
        return [USERS_TWICE]
    try:
        settings.user = read_acl_file(settings.located(settings.aclfile), settings.rule_parser)
    except ValueRefusedError as error:
        return [f"aclfile is refused: {error.reason}"]
    return []


def _paths_not_in_utf8(settings: Settings) -> list[str]:
    """Jobs for compaction workers contain `dir`, and reports about clients contain the socket."""
    paths = {"dir": settings.dir, "unixsocket": settings.unixsocket}
    with suppress(FileNotFoundError):  # the current directory is deleted
        paths["dir"] = os.path.abspath(settings.dir)
    problems = []
    for name, path in paths.items():
        try:
            path.encode()
        except UnicodeEncodeError:
            problems.append(f"{name} must be a path in UTF-8, not {quote(path)}")
    return problems


def _ambiguous_directories(settings: Settings) -> list[str]:
    """The server removes `..` from these paths as text, but the system first follows a link."""
    problems = []
    for name, path in (("dir", settings.dir), ("wal-archive-dir", settings.wal_archive_dir)):
        with suppress(FileNotFoundError):  # the current directory is deleted
            followed, shortened = os.path.realpath(path), os.path.realpath(os.path.normpath(path))
            if followed != shortened:
                problems.append(
                    f"{name} {quote(path)} has .. after a link, so it may mean {quote(followed)}"
                    f" or {quote(shortened)}. Give one of these"
                )
    return problems


def _overwritten_files(settings: Settings, included: Sequence[Path]) -> list[str]:
    """The server writes to `pidfile` and `logfile` without looking at what they contain."""
    needed = {"the configuration file": str(settings.config_file or "")}
    needed |= {f"the included file {quote(str(path))}": str(path) for path in included}
    for parameter in PARAMETERS:
        if re.fullmatch("aclfile|tls-.*-file", parameter.name):
            needed[parameter.name] = settings.located(str(settings.value(parameter)))
        elif re.fullmatch("cluster-tls-.*-file", parameter.name):  # never relative to `dir`
            needed[parameter.name] = str(settings.value(parameter))
    problems = []
    for name, given in (("logfile", settings.logfile), ("pidfile", settings.pidfile)):
        path = settings.located(given)
        if not path or (os.path.exists(path) and not os.path.isfile(path)):  # such as /dev/null
            continue
        with suppress(FileNotFoundError):  # the current directory is deleted
            real = Path(os.path.realpath(path))
            users = [it for it, file in needed.items() if Path(os.path.realpath(file)) == real]
            if real.is_relative_to(os.path.realpath(settings.dir)) and _is_data_file(real):
                users.append("a file of the database")
            problems += [f"{name} {quote(path)} is also {it}. Choose another path" for it in users]
        needed[name] = path
    return problems


def _is_data_file(path: Path) -> bool:
    is_journal = path.parent.name == DIRECTORY_NAME and file_number(path.name) is not None
    return is_journal or path.match(DISPLAY_NAME) or parse_name(path.name) is not None


def is_toml_file(path: str) -> bool:
    """Returns whether a configuration file is TOML; all others are in the format of redis.conf."""
    return path.endswith(".toml")


def set_defaults(target: Parameters, *, from_redis_conf: bool) -> None:
    """Sets all options to their defaults, which depend on the kind of configuration file."""
    for parameter in PARAMETERS:
        default = parameter.redis_default if from_redis_conf else parameter.default
        setattr(target, parameter.attribute, default)


def _read_sources(line: CommandLine) -> Sources:
    sources = Sources()
    if is_toml_file(line.file):
        sources.assignments += parse_toml(read_text(Path(line.file)), line.file)
    elif line.file:
        sources.add_redis_conf(Path(line.file))
    if line.reads_standard_input:
        text = decode(sys.stdin.buffer.read(), "standard input")
        sources.add(parse_redis_conf(text, "standard input"))
    sources.add(line.assignments)
    return sources


@attrs.frozen
class Remark:
    """An assignment that is accepted, but has no effect in Meridian."""

    assignment: Assignment
    reason: str


@attrs.define(eq=False)
class Applied:
    """The result of applying assignments.

    Attributes:
        provenances: by attribute, where the values that were set came from.
        problems: sentences about refused names and values.
        unknown: unknown directives of a redis.conf, which cause only a warning.
        remarks: assignments that were accepted without an effect.
    """

    provenances: dict[str, Provenance] = attrs.field(factory=dict)
    problems: list[str] = attrs.field(factory=list)
    unknown: list[Assignment] = attrs.field(factory=list)
    remarks: list[Remark] = attrs.field(factory=list)


def apply(assignments: Iterable[Assignment], target: Parameters) -> Applied:
    """Sets values in order, those of the command line after those of the file.

    Later assignments replace earlier ones, or add to them if the type says so: as in Redis,
    `rename-command` on the command line leaves the renames of the file in force. Problems are
    collected in the result, so that the user sees all of them at once.
    """
    applied = Applied()
    # Users come last, because their rules depend on `acl-pubsub-default`.
    for assignment in sorted(assignments, key=lambda one: one.name.lower() == "user"):
        parameter = find(assignment.name)
        if parameter is None:
            _apply_unknown(assignment, applied)
            continue
        value = getattr(target, parameter.attribute)
        value_type = UsersType(target.rule_parser) if parameter.name == "user" else parameter.type
        try:
            parsed = value_type.parse(_words(parameter, assignment), value)
            if parameter.attribute in applied.provenances:
                parsed = parameter.type.combine(value, parsed)
        except ValueRefusedError as error:
            applied.problems.append(_problem(parameter, assignment, error.reason))
            continue
        text = parameter.type.format(parsed)
        if text in parameter.ignored:
            applied.remarks.append(Remark(assignment, parameter.ignored[text]))
            continue
        if parameter.no_effect and parsed != parameter.default:
            applied.remarks.append(Remark(assignment, parameter.no_effect))
        setattr(target, parameter.attribute, parsed)
        applied.provenances[parameter.attribute] = assignment.provenance
    if "disk_reserve_mb" not in applied.provenances:
        target.disk_reserve_mb = max(target.disk_reserve_mb, needed_reserve_mb(target))
    return applied


def needed_reserve_mb(parameters: Parameters) -> int:
    """Returns the `disk-reserve-mb` that leaves room to rewrite the largest table.

    Deletions may take half of the reserve. A flush writes a table as large as the memtable.
    """
    return 3 * max(parameters.table_size_mb, parameters.memtable_size_mb)


def _words(parameter: Parameter, assignment: Assignment) -> Sequence[str]:
    """The words of the value. As in Redis, one word such as `"900 1 300 10"` can be several."""
    arguments = assignment.arguments
    if parameter.type.several and len(arguments) == 1:
        try:
            return split_words(arguments[0]) or [""]
        except UnbalancedQuotesError:
            raise ValueRefusedError("unbalanced quotes") from None
    return arguments


def _apply_unknown(assignment: Assignment, applied: Applied) -> None:
    """Refuses a name, or accepts it without an effect.

    Unknown names are accepted only in files, since a redis.conf may have been written for another
    version of Redis, and only if they do not resemble a directive that protects data or access.
    """
    refused = reason_refused(assignment.name, assignment.arguments)
    if refused is not None:
        if not any(problem.endswith(refused) for problem in applied.problems):
            applied.problems.append(f"{_subject(assignment)} is refused: {refused}")
        return
    ignored = reason_ignored(assignment.name)
    resembled = resembled_directive(assignment.name)
    place = assignment.provenance.place
    if ignored is not None:
        if not is_usual(assignment.name, assignment.arguments):
            applied.remarks.append(Remark(assignment, ignored))
    elif not is_plain_name(assignment.name):
        applied.problems.append(f"{place} does not begin with {_name_problem(assignment.name)}")
    elif assignment.provenance.origin is Origin.ARGUMENT:
        applied.problems.append(unknown_option(assignment.name))
    elif resembled is not None:
        applied.problems.append(
            f"{_subject(assignment)} is unknown but resembles {resembled}, which protects data or"
            " access; correct the name, or remove the line"
        )
    else:
        applied.unknown.append(assignment)


def _name_problem(name: str) -> str:
    """Describes an invalid name, without any text that could be part of a password."""
    plain = re.match("[A-Za-z0-9_-]*", name)
    if plain and plain[0]:
        return f"a name and a space, but with {plain[0]} and the character {name[plain.end()]!a}"
    return f"the name of an option, but with the character {name[:1]!a}"


def _problem(parameter: Parameter, assignment: Assignment, reason: str) -> str:
    """Names the option, its bounds and the given value."""
    expectation = parameter.type.expectation()
    subject = _subject(assignment)
    if not assignment.arguments:
        return f"{subject} needs a value: {expectation}"
    if parameter.type.is_secret:
        return f"{subject} is refused: {reason}"
    given = " ".join(map(quote, assignment.arguments))
    unit = f" ({parameter.unit})" if parameter.unit else ""
    return f"{subject} must be {expectation}{unit}, not {given}"


def _subject(assignment: Assignment) -> str:
    if assignment.provenance.origin is Origin.ARGUMENT:
        return assignment.provenance.place
    return f"{assignment.provenance.place}: {assignment.name}"


def unknown_key(given: Assignment) -> str:
    """Returns the error message for an unknown key of a TOML file."""
    sentence = unknown_option(given.name.replace("-", "_"), prefix="")
    return f"{given.provenance.place}: {sentence}"


def _warnings(file: str, applied: Applied) -> tuple[str, ...]:
    """A paragraph about unknown directives, and one about known ones without an effect."""
    warnings: list[str] = []
    prefix = f"{file}: " if file else ""
    if applied.unknown:
        shown = ", ".join(_shown(given, file) for given in applied.unknown)
        warnings.append(f"{prefix}unknown directives are ignored: {shown}")
    by_reason: dict[str, list[str]] = {}
    for remark in applied.remarks:
        by_reason.setdefault(remark.reason, []).append(_shown(remark.assignment, file))
    if by_reason:
        lines = [f"\n  {', '.join(shown)}: {reason}" for reason, shown in by_reason.items()]
        warnings.append(f"{prefix}some options have no effect:{''.join(lines)}")
    return tuple(warnings)


def _shown(given: Assignment, file: str) -> str:
    """An option and its place in the file."""
    place = given.provenance.place.removeprefix(f"{file} ")
    return place if place == f"--{given.name}" else f"{given.name} ({place})"


def broken_relations(parameters: Parameters) -> list[str]:
    """Returns an error message for each conflict between options.

    CONFIG SET does not check them: at run time, each component validates its own options.
    """
    problems: list[str] = []
    if not (parameters.port or parameters.tls_port or parameters.unixsocket):
        problems.append("port is 0 and unixsocket is empty: there is nothing to listen on")
    elif not parameters.bind and not parameters.unixsocket:
        problems.append("bind and unixsocket are empty: there is nothing to listen on")
    ports = {
        "port": parameters.port,
        "tls-port": parameters.tls_port,
        "http-port": parameters.http_port,
    }
    if parameters.cluster_enabled:
        ports["gossip-port"] = gossip_port(parameters)
    for (name, port), (other_name, other_port) in combinations(ports.items(), 2):
        if port == other_port != 0:
            problems.append(f"{name} and {other_name} must differ; both are {port}")
    if parameters.level0_tables_stop <= parameters.level0_tables_slow:
        problems.append(
            f"level0-tables-stop must be more than level0-tables-slow"
            f" ({parameters.level0_tables_slow}), not {parameters.level0_tables_stop}"
        )
    if parameters.requirepass and not parameters.default_user.needs_password:
        problems.append(
            "requirepass has no effect, because the rules of `user default` contain nopass: remove"
            " one of the two"
        )
    if not parameters.dir:
        problems.append("dir must be the path of a directory, not empty")
    if parameters.phi_suspect > parameters.phi_threshold:
        problems.append("phi-suspect must be at most phi-threshold")
    has_authority = parameters.tls_ca_cert_file or parameters.tls_ca_cert_dir
    if parameters.tls_replication and not (has_authority or parameters.cluster_enabled):
        problems.append("tls-replication needs tls-ca-cert-file or tls-ca-cert-dir")
    if parameters.cluster_enabled:
        problems += _broken_in_clusters(parameters)
    return problems


def _broken_in_clusters(parameters: Parameters) -> list[str]:
    """Relations that matter only for a node of a cluster."""
    problems: list[str] = []
    if gossip_port(parameters) > PORT_MAX:
        problems.append(
            f"port must be at most {PORT_MAX - 10000} if gossip-port is 0, which means port plus"
            f" 10000; it is {parameters.port or parameters.tls_port}"
        )
    for name, value in (
        ("cluster-name", parameters.cluster_name),
        ("datacenter", parameters.datacenter),
    ):
        if not value:
            problems.append(f"cluster-enabled needs a {name}; it is empty")
    if parameters.min_replicas_to_write:
        problems.append("min-replicas-to-write must be 0 in a cluster; use consistency-default")
    if parameters.replicaof is not None:
        problems.append("replicaof is not allowed with cluster-enabled or workers")
    if parameters.tls_replication:
        problems.append("tls-replication does not encrypt a cluster; use cluster-tls-cert-file")
    host = gossip_host(parameters)
    if not host:
        problems.append("cluster-enabled needs an address for other nodes: set gossip-bind")
    tls = {
        "cluster-tls-cert-file": parameters.cluster_tls_cert_file,
        "cluster-tls-key-file": parameters.cluster_tls_key_file,
        "cluster-tls-ca-cert-file": parameters.cluster_tls_ca_cert_file,
    }
    missing = [name for name, path in tls.items() if not path]
    if 0 < len(missing) < len(tls):
        problems.append(f"TLS between nodes needs {', '.join(tls)}; missing: {', '.join(missing)}")
    if parameters.workers and not problems:
        problems += broken_with_workers(parameters, PORT_MAX)
    has_random_secret = parameters.workers and not parameters.seeds
    bypass = protection_bypass(parameters, host) if host and not has_random_secret else None
    return [*problems, bypass] if bypass else problems
