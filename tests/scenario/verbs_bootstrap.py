"""Commands of the scenario files in tests/scenarios/bootstrap.

Messages wait for `deliver`, `stabilize` or `run`, and time for `tick` or `run`. Saves complete at
once unless the disk is held. Nodes are named 1, 2, 3 and clusters A, B, C.
"""

import re
from collections.abc import Callable

import attrs

from cluster.bootstrap.core import Bootstrap, ClaimRequest
from cluster.bootstrap.options import BootstrapOptions
from cluster.events import Answered, LogLine, SendMessage
from cluster.identity import ClusterId
from cluster.membership.node_metadata import ALL_ROLES, Role
from cluster.metadata.commands import AssignSlots, SetConfigEpoch
from cluster.metadata.values import Claim, InitialCluster
from cluster.requests import DelSlots, Done, FlushSlots, Form
from cluster.slots import SlotSet
from cluster.transport.messages import BootstrapCommit, BootstrapPrepare, ClaimsReply, PeerMessage
from tests.scenario.runner import Command
from tests.sim.bootstrap_nodes import BootstrapProcess, endpoint, node_id, number_of, view

_ROUNDS_MAX = 100
_STEP_S = 0.1
_ID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}")


@attrs.define(eq=False)
class Node:
    roles: Role = ALL_ROLES
    has_data: bool = False
    process: BootstrapProcess = attrs.field(factory=lambda: BootstrapProcess(0))
    is_running: bool = False
    is_disk_held: bool = False
    #: As last reported in the output.
    cluster: ClusterId | None = None
    log: InitialCluster | None = None
    contacts: set[int] = attrs.field(factory=set)


class BootstrapScenario:
    def __init__(self) -> None:
        self.now = 0.0
        self.options = BootstrapOptions()
        self.nodes: dict[int, Node] = {}
        self.messages: list[tuple[int, int, PeerMessage]] = []
        self.initials: dict[ClusterId, InitialCluster] = {}
        self.names: dict[str, str] = {}
        self.cut: set[tuple[int, int]] = set()
        self.lines: list[str] = []

    def do_nodes(self, command: Command) -> str:
        """`nodes 3 [idle=2] [data=1] [bootstrap=yes]`: idle ones have no rebalancer role."""
        is_bootstrap = command.options.get("bootstrap") == "yes"
        self.options = attrs.evolve(self.options, is_bootstrap=is_bootstrap)
        for number in range(1, int(command.arguments[0]) + 1):
            node = self.nodes[number] = Node(contacts={number})
            node.has_data = number in _numbers(command.options.get("data", ""))
            if number in _numbers(command.options.get("idle", "")):
                node.roles = Role.COORDINATOR | Role.STORAGE
            self._start(number)
        return self._output()

    def do_meet(self, command: Command) -> str:
        """`meet 1 2 3`: connects these nodes and the nodes that they know."""
        met: set[int] = set()
        for argument in command.arguments:
            met |= self.nodes[int(argument)].contacts
        for number in met:
            self.nodes[number].contacts = set(met)
        self._show_members()
        return self._output()

    def do_dead(self, command: Command) -> str:
        """`dead 1 [for=2]`: all other nodes, or the named ones, consider it dead."""
        gone = int(command.arguments[0])
        for number in _numbers(command.options.get("for", "")) or set(self.nodes) - {gone}:
            self.nodes[number].contacts.discard(gone)
        self._show_members()
        return self._output()

    def do_alive(self, command: Command) -> str:
        """`alive 1`: connects it with all nodes."""
        number = int(command.arguments[0])
        for other, node in self.nodes.items():
            node.contacts.add(number)
            self.nodes[number].contacts.add(other)
        self._show_members()
        return self._output()

    def do_claim(self, command: Command) -> str:
        """`claim 1 0-99 200`: CLUSTER ADDSLOTS."""
        slots = SlotSet.parse(" ".join(command.arguments[1:]))
        return self._request(command, AssignSlots(node_id(int(command.arguments[0])), slots))

    def do_unclaim(self, command: Command) -> str:
        """`unclaim 1 0-99`: CLUSTER DELSLOTS; `unclaim 1`: all."""
        text = " ".join(command.arguments[1:])
        return self._request(command, DelSlots(SlotSet.parse(text)) if text else FlushSlots())

    def do_set_epoch(self, command: Command) -> str:
        """`set-epoch 1 3`: CLUSTER SET-CONFIG-EPOCH."""
        number, epoch = map(int, command.arguments)
        return self._request(command, SetConfigEpoch(node_id(number), epoch))

    def do_form(self, command: Command) -> str:
        """`form 1`: meridian-ctl form."""
        return self._request(command, Form())

    def do_committed(self, command: Command) -> str:
        """`committed A 1,2,3 [and=4]`: these nodes get a map with the first members and node 4."""
        initial = self._initial(command.arguments[0])
        members = {member.node for member in initial.members}
        members |= {node_id(n) for n in _numbers(command.options.get("and", ""))}
        for number in sorted(_numbers(command.arguments[1])):
            self._call(number, Bootstrap.join, initial.identifier, members)
        return self._output()

    def do_entries(self, command: Command) -> str:
        """`entries 1`: its metadata group has appended an entry."""
        self.nodes[int(command.arguments[0])].process.log.has_entries = True
        return ""

    def do_deliver(self, command: Command) -> str:
        """`deliver [from=1] [to=2] [kind=BootstrapPrepare] [times=2]`: queued messages arrive."""
        chosen = self._choose(command)
        for _ in range(int(command.options.get("times", "1"))):
            for source, target, message in chosen:
                self.lines.append(self._show(source, target, message))
                self._deliver(source, target, message)
        return self._output()

    def do_drop(self, command: Command) -> str:
        """`drop [from=1] [to=2] [kind=...]`: queued messages are lost."""
        self.lines += [f"lost {self._show(*found)}" for found in self._choose(command)]
        return self._output()

    def do_stabilize(self, command: Command) -> str:
        """`stabilize`: deliver until nothing is left; messages are not shown."""
        del command
        self._stabilize()
        return self._output()

    def do_cut(self, command: Command) -> str:
        """`cut 1 2,3`: nothing passes between 1 and the others; membership does not notice."""
        left, right = (_numbers(argument) for argument in command.arguments[:2])
        self.cut |= {(a, b) for a in left for b in right} | {(b, a) for a in left for b in right}
        return ""

    def do_heal(self, command: Command) -> str:
        """`heal`: everything passes again."""
        del command
        self.cut.clear()
        return ""

    def do_tick(self, command: Command) -> str:
        """`tick 1.5 [only=1]`: time passes; messages wait."""
        only = _numbers(command.options.get("only", "")) or set(self.nodes)
        self._advance(float(command.arguments[0]), only)
        return self._output()

    def do_run(self, command: Command) -> str:
        """`run 70`: time passes; messages are delivered but not shown."""
        end = self.now + float(command.arguments[0])
        while self.now < end:
            self._advance(min(_STEP_S, end - self.now), set(self.nodes))
            self._stabilize()
        return self._output()

    def do_hold_disk(self, command: Command) -> str:
        """`hold-disk 1`: saves do not finish until `finish-disk`."""
        self.nodes[int(command.arguments[0])].is_disk_held = True
        return ""

    def do_finish_disk(self, command: Command) -> str:
        """`finish-disk 1`: everything held is durable now."""
        number = int(command.arguments[0])
        self.nodes[number].is_disk_held = False
        self._settle(number)
        return self._output()

    def do_crash(self, command: Command) -> str:
        """`crash 1`: the process ends; saves that are held are lost."""
        node = self.nodes[int(command.arguments[0])]
        node.is_running = False
        return ""

    def do_restart(self, command: Command) -> str:
        """`restart 1 [compacted]`: starts from the journal, optionally after compacting it."""
        number = int(command.arguments[0])
        node = self.nodes[number]
        if "compacted" in command.arguments:
            node.process.journal = node.process.core.durable.records()
        self._start(number)
        return self._output()

    def do_status(self, command: Command) -> str:
        """`status [1]`: prints stage, cluster and claims."""
        for number in map(int, command.arguments or map(str, self.nodes)):
            process = self.nodes[number].process
            core, claim = process.core, process.core.durable.claim
            if not self.nodes[number].is_running:
                self.lines.append(f"{number} is down")
                continue
            core.check_invariants()
            parts = [str(number), core.stage.value]
            cluster = process.bound_to
            parts += [self._name(cluster)] if cluster else []
            parts += [f"claims {_claim(claim)}"] if claim.slots.ranges else []
            self.lines.append(" ".join(parts))
        return self._output()

    def _start(self, number: int) -> None:
        node = self.nodes[number]
        before = node.process
        node.process = BootstrapProcess(
            number, before.journal, now=self.now, has_data=node.has_data, options=self.options
        )
        node.process.log.has_entries = before.log.has_entries
        node.is_running, node.is_disk_held = True, False
        node.cluster, node.log = node.process.core.cluster, None
        self._settle(number)
        self._show_members()

    def _show_members(self) -> None:
        for number, node in self.nodes.items():
            seen = [
                view(n, cluster=self.nodes[n].cluster, roles=self.nodes[n].roles)
                for n in sorted(node.contacts)
                if n == number
                or None in (node.cluster, self.nodes[n].cluster)
                or node.cluster == self.nodes[n].cluster
            ]
            self._call(number, Bootstrap.set_members, seen)

    def _advance(self, seconds: float, only: set[int]) -> None:
        end = self.now + seconds
        while True:
            due = [
                (deadline, number)
                for number in only
                if self.nodes[number].is_running
                and (deadline := self.nodes[number].process.core.deadline()) is not None
                and deadline <= end
            ]
            if not due:
                break
            deadline, number = min(due)
            self.now = max(self.now, deadline)
            self._call(number, Bootstrap.on_deadline)
        self.now = end

    def _request(self, command: Command, request: ClaimRequest | Form) -> str:
        self._call(int(command.arguments[0]), Bootstrap.request, 1, request)
        return self._output()

    def _call(self, number: int, method: Callable[..., None], *arguments: object) -> None:
        if self.nodes[number].is_running:
            method(self.nodes[number].process.core, *arguments, self.now)
            self._settle(number)

    def _settle(self, number: int) -> None:
        node, process = self.nodes[number], self.nodes[number].process
        if not node.is_disk_held:
            process.sync(self.now)
        process.core.check_invariants()
        if node.log != process.log.initial:
            if node.log is not None:
                self._print(number, f"stops the log of {node.log.identifier}")
            node.log = process.log.initial
            if node.log is not None:
                self.initials[node.log.identifier] = node.log
                self._print(number, f"starts the log of {node.log.identifier}")
        for output in process.outbox.take():
            match output:
                case SendMessage(target, message):
                    self.messages.append((number, number_of(target), message))
                case Answered(_, answer):
                    self._print(number, "OK" if isinstance(answer, Done) else answer.text)
                case LogLine(_, text):
                    self._print(number, f"log: {text}")
        while process.contacted:
            self._print(number, f"contacts {number_of(process.contacted.pop())}")
        if node.cluster != process.core.cluster:
            node.cluster = process.core.cluster
            self._show_members()

    def _deliver(self, source: int, target: int, message: PeerMessage) -> None:
        if (source, target) not in self.cut:
            self._call(target, Bootstrap.receive, node_id(source), endpoint(source), message)

    def _stabilize(self) -> None:
        for _ in range(_ROUNDS_MAX):
            chosen, self.messages = self.messages, []
            for source, target, message in chosen:
                self._deliver(source, target, message)
            if not self.messages:
                return
        raise AssertionError("messages never stop")

    def _choose(self, command: Command) -> list[tuple[int, int, PeerMessage]]:
        sources = _numbers(command.options.get("from", ""))
        targets = _numbers(command.options.get("to", ""))
        kind = command.options.get("kind", "")
        chosen = [
            (source, target, message)
            for source, target, message in self.messages
            if (not sources or source in sources)
            and (not targets or target in targets)
            and kind in type(message).__name__
        ]
        self.messages = [found for found in self.messages if found not in chosen]
        return chosen

    def _print(self, number: int, text: str) -> None:
        self.lines.append(f"{number}: {_ID.sub(lambda found: self._name(found[0]), text)}")

    def _name(self, identifier: str) -> str:
        if identifier.startswith("00000000-"):
            return str(int(identifier[-12:]))
        return self.names.setdefault(identifier, chr(ord("A") + len(self.names)))

    def _initial(self, name: str) -> InitialCluster:
        return next(g for g in self.initials.values() if self._name(g.identifier) == name)

    def _show(self, source: int, target: int, message: PeerMessage) -> str:
        parts = [f"{source}->{target} {type(message).__name__}"]
        match message:
            case BootstrapCommit(initial):
                parts.append(self._show_initial(initial))
            case BootstrapPrepare(initial, left_out):
                parts.append(self._show_initial(initial))
                if left_out:
                    nodes = ",".join(self._name(node) for node in left_out)
                    parts.append(f"left-out={nodes}")
            case ClaimsReply():
                parts.append(f"[{_claim(message.claim)}]")
                parts += ["data"] if message.has_data else []
                parts += ["bound"] if message.is_bound else []
            case _:
                cluster = getattr(message, "cluster", None)
                parts += [self._name(cluster)] if cluster else []
                parts += [message.reason] if hasattr(message, "reason") else []
        return " ".join(parts)

    def _show_initial(self, initial: InitialCluster) -> str:
        self.initials[initial.identifier] = initial
        voters = ",".join(self._name(node) for node in initial.voters)
        members = ",".join(self._name(member.node) for member in initial.members)
        claims = " ".join(f"{self._name(c.node)}:{_claim(c)}" for c in initial.claims)
        shown = f"{self._name(initial.identifier)} voters={voters} members={members}"
        return f"{shown} claims={claims}" if claims else shown

    def _output(self) -> str:
        lines, self.lines = self.lines, []
        return "\n".join(line.rstrip() for line in lines)


def _claim(claim: Claim) -> str:
    slots = str(claim.slots).replace(" ", ",")
    return f"{slots}@{claim.config_epoch}" if claim.config_epoch else slots


def _numbers(text: str) -> set[int]:
    return {int(part) for part in text.split(",") if part}
