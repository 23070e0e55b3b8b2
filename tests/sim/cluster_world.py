"""Runs whole control planes on simulated machines, each with its own disk and clock.

Messages are encoded and decoded. A write reaches the disk in two steps, append and fsync, so a
power failure can drop or tear it.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from random import Random

from attrs import define, field

from cluster import events
from cluster.control_plane import ControlPlane
from cluster.control_state import ControlState
from cluster.identity import Endpoint, NodeId
from cluster.journal.identity_file import Identity
from cluster.journal.journal import Journal
from cluster.journal.records import RecordKind
from cluster.journal.save_queue import Write
from cluster.journal.state_directory import OpenedState, open_state, renew_state
from cluster.membership.events import MemberChanged
from cluster.membership.node_metadata import NodeMetadata
from cluster.metadata.commands import ReportVoters
from cluster.metadata.values import ClusterMap
from cluster.options import ControlOptions
from cluster.reports import NodeReport
from cluster.requests import Answer, Request, new_request_id
from cluster.slots import SlotSet
from cluster.transport.messages import decode_message, encode_message
from tests.cluster.metadata.maps import group_reports
from tests.harness.crashable_files import CrashableFileSystem
from tests.sim.cluster_checkers import (
    LogsMatch,
    MapsNeverGoBack,
    OneLeaderPerTerm,
    OneMapPerEpoch,
    Seen,
    Violation,
    read_entries,
    read_snapshot,
)
from tests.sim.cluster_network import Network, Port

#: Events between two checks of invariants, which are slow.
_CHECK_EVERY = 50


class SimulatedData:
    """A `DataPort` with the keys by slot, and the report, that a test gives it."""

    def __init__(self) -> None:
        self.keys: dict[int, int] = {}
        self.former_copies: list[SlotSet] = []
        self.reported = NodeReport()
        self.unshared_nouns: tuple[str, ...] = ()
        self.busy: tuple[NodeId, ...] = ()

    def key_count(self) -> int:
        return sum(self.keys.values())

    def has_keys(self) -> bool:
        return self.key_count() > 0

    def copies(self) -> list[SlotSet]:
        return self.former_copies

    def verify_former_copies(self, cluster: str | None) -> None:
        """The counts are exact."""

    def unshared(self) -> tuple[str, ...]:
        return self.unshared_nouns

    def busy_peers(self) -> tuple[NodeId, ...]:
        return self.busy

    def report(self) -> NodeReport:
        return self.reported


@define(eq=False)
class Process:
    plane: ControlPlane
    journal: Journal
    node: NodeId
    start: int
    is_saving: bool = False
    wake_at: float | None = None
    is_over: bool = False
    #: How often its timer has fired.
    deadlines: int = 0


@define(eq=False)
class SimulatedMachine:
    name: str
    port: Port
    metadata: NodeMetadata
    options: ControlOptions
    rng: Random
    disk: CrashableFileSystem = field(factory=CrashableFileSystem)
    data: SimulatedData = field(factory=SimulatedData)
    clock_rate: float = 1.0
    process: Process | None = None
    paused_until: float = 0.0
    inbox: deque[events.Input] = field(factory=deque)
    answers: dict[int, Callable[[Answer], None]] = field(factory=dict)
    stopped_for: str = ""
    node: NodeId | None = None
    map: ClusterMap | None = None
    has_left: bool = False

    @property
    def state(self) -> ControlState:
        assert self.process is not None, self.name
        return self.process.plane.state


class World:
    def __init__(self, network: Network, disk_s: tuple[float, float]) -> None:
        self.network = network
        self.random = network.random
        self.machines: dict[str, SimulatedMachine] = {}
        self.one_map = OneMapPerEpoch()
        self.never_back = MapsNeverGoBack()
        self.one_leader = OneLeaderPerTerm()
        self.logs_match = LogsMatch()
        self._disk_s = disk_s
        #: Whether a test copies disks; otherwise no node may ever stop by itself.
        self.is_stop_expected = False
        #: False if the test forges messages.
        self.is_honest = True

    def add(
        self,
        options: ControlOptions,
        *,
        clock_rate: float = 1.0,
        metadata: NodeMetadata | None = None,
    ) -> SimulatedMachine:
        """Adds a machine with an empty disk and starts it."""
        number = len(self.machines) + 1
        name = f"m{number}"
        endpoint = Endpoint(f"10.0.0.{number}", 7400)
        machine = self.machines[name] = SimulatedMachine(
            name,
            self.network.add(endpoint),
            metadata or NodeMetadata(machine=name),
            options,
            Random(self.random.getrandbits(64)),
            clock_rate=clock_rate,
        )
        self.start(machine)
        return machine

    def start(self, machine: SimulatedMachine) -> None:
        self._begin(machine, open_state(machine.disk, machine.rng))

    def _begin(self, machine: SimulatedMachine, state: OpenedState) -> None:
        assert machine.process is None, machine.name
        self.network.note(f"start {machine.name} {state.identity.node[:4]}")
        control = ControlState(
            state.identity,
            state.records,
            endpoint=machine.port.endpoint,
            metadata=machine.metadata,
            options=machine.options,
            data=machine.data,
            rng=Random(machine.rng.getrandbits(64)),
            now=self.local(machine),
        )
        plane = ControlPlane(control, state.records)
        machine.process = Process(
            plane, state.journal, state.identity.node, state.identity.generation.nonce
        )
        machine.node = state.identity.node
        machine.port.is_up = True
        machine.stopped_for = ""
        self._act(machine)

    def crash(self, machine: SimulatedMachine, mode: str) -> None:
        """Kills the process. Unsynced pages are "kept", "dropped" or "torn"."""
        process = machine.process
        if process is None:
            return
        self.network.note(f"crash {machine.name} {mode}")
        process.is_over = True
        process.journal.close()
        machine.process = None
        machine.port.is_up = False
        machine.paused_until = 0.0
        machine.inbox.clear()
        machine.answers.clear()
        machine.map = None
        machine.disk = machine.disk.crash_clone(machine.rng, mode)

    def pause(self, machine: SimulatedMachine, seconds: float) -> None:
        """Stops the process for a while, like SIGSTOP."""
        machine.paused_until = max(machine.paused_until, self.network.now + seconds)
        self.network.at(machine.paused_until, partial(self._resume, machine, machine.process))

    def occupy(
        self, machine: SimulatedMachine, seconds: float, witnesses: Sequence[SimulatedMachine]
    ) -> None:
        """Pauses the process as a long script does. Only the witnesses get its `Busy` messages."""
        self.pause(machine, seconds)
        process, endpoints = machine.process, {each.port.endpoint for each in witnesses}
        assert process is not None

        def report() -> None:
            if not process.is_over and self.network.now < machine.paused_until:
                for datagram in process.plane.busy_datagrams():
                    if datagram.endpoint in endpoints:
                        self._do(machine, process, datagram)
                self.network.after(0.5, report)

        report()

    def local(self, machine: SimulatedMachine) -> float:
        """The machine's own clock."""
        return 1000.0 + self.network.now * machine.clock_rate

    def running(self) -> list[SimulatedMachine]:
        return [machine for machine in self.machines.values() if machine.process is not None]

    def _restart(self, machine: SimulatedMachine, restart: events.Restart) -> None:
        process = machine.process
        assert process is not None
        process.is_over = True
        process.journal.close()
        machine.process = None
        machine.has_left = machine.has_left or not restart.is_same_node
        own = process.plane.state
        former = Identity(own.own_id, own.generation) if restart.is_same_node else None
        state = renew_state(machine.disk, restart.records, machine.rng, former=former)
        for answered in restart.answers:
            machine.answers.pop(answered.request_id)(answered.answer)
        self._begin(machine, state)

    def ask(
        self,
        machine: SimulatedMachine,
        request: Request,
        on_answer: Callable[[Answer], None] = lambda answer: None,
    ) -> None:
        request_id = new_request_id(machine.rng)
        machine.answers[request_id] = on_answer
        self.network.note(f"ask {machine.name} {request}")
        self._feed(machine, machine.process, events.Requested(request_id, request))

    def seen(self) -> list[Seen]:
        result = []
        for machine in self.running():
            assert machine.process is not None
            plane = machine.process.plane
            members = {m.node: m.status.name.lower() for m in plane.state.swim.members()}
            result.append(Seen(plane.state.own_id, plane.state.map, members, machine.has_left))
        return result

    def _feed(
        self, machine: SimulatedMachine, process: Process | None, event: events.Input
    ) -> None:
        if process is None or process.is_over or process is not machine.process:
            return
        if self.network.now < machine.paused_until:
            machine.inbox.append(event)
            return
        if isinstance(event, events.Saved):
            process.is_saving = False
        process.plane.handle(event, self.local(machine))
        self._act(machine)

    def _resume(self, machine: SimulatedMachine, process: Process | None) -> None:
        if process is None or process is not machine.process:
            return
        if self.network.now < machine.paused_until:
            return
        # As a real process does: timers that are due, then what waits in its sockets.
        self._on_deadline(machine, process)
        waiting, machine.inbox = machine.inbox, deque()
        for event in waiting:
            self._feed(machine, process, event)

    def _on_deadline(self, machine: SimulatedMachine, process: Process) -> None:
        if process.is_over or self.network.now < machine.paused_until:
            return
        process.wake_at = None
        process.deadlines += 1
        process.plane.on_deadline(self.local(machine))
        self._act(machine)

    def _act(self, machine: SimulatedMachine) -> None:
        process = machine.process
        assert process is not None
        for output in process.plane.state.outbox.take():
            self._do(machine, process, output)
            if process.is_over:
                return
        self._save_next(machine, process)
        self._watch_leader(process.plane)
        if self.network.events_count % _CHECK_EVERY == 0:
            process.plane.check_invariants()
            if self.is_honest:
                self._check_refusals(process.plane)
        deadline = process.plane.deadline()
        if deadline is None:
            return
        when = max((deadline - 1000.0) / machine.clock_rate, self.network.now)
        if process.wake_at is None or when != process.wake_at:
            process.wake_at = when
            self.network.at(when + 1e-9, partial(self._wake, machine, process, when))

    def _wake(self, machine: SimulatedMachine, process: Process, when: float) -> None:
        if process.wake_at == when:
            self._on_deadline(machine, process)

    def _do(self, machine: SimulatedMachine, process: Process, output: events.Output) -> None:
        network, port = self.network, machine.port
        match output:
            case events.SendDatagram(endpoint, payload):
                datagram = events.DatagramReceived(
                    port.endpoint, payload, process.node, process.start
                )
                network.send_datagram(
                    port, endpoint, payload, lambda: self._arrive(endpoint, datagram)
                )
            case events.SendMessage(endpoint, message):
                self._send(machine, process, endpoint, encode_message(message))
            case events.Answered(request_id, answer):
                network.note(f"answer {machine.name} {answer}")
                machine.answers.pop(request_id)(answer)
            case events.MapChanged(cluster_map):
                machine.map = cluster_map
                self._map_changed(process, cluster_map)
                network.after(0.3, partial(self._finish_moves, machine, cluster_map))
            case MemberChanged(member):
                network.note(f"member {machine.name}: {member.node[:4]} {member.status.name}")
            case events.LogLine(level, text):
                network.note(f"log {machine.name} {level}: {text}")
            case events.Restart():
                self._restart(machine, output)
            case events.Stop(reason):
                if not self.is_stop_expected:
                    raise Violation(f"{process.node} stops: {reason}")
                network.note(f"stop {machine.name}: {reason}")
                self.crash(machine, "kept")
                machine.stopped_for = reason

    def _finish_moves(self, machine: SimulatedMachine, current: ClusterMap | None) -> None:
        """Stand in for the groups: report their new voters until the map changes."""
        if current is None or machine.map is not current or machine.process is None:
            return
        reports = tuple(it for it in group_reports(current) if it.voters[0] == machine.node)
        if reports:
            self.ask(machine, ReportVoters(reports))
            self.network.after(5.0, partial(self._finish_moves, machine, current))

    def _send(
        self, machine: SimulatedMachine, process: Process, endpoint: Endpoint, data: bytes
    ) -> None:
        event = events.MessageReceived(
            process.node, machine.port.endpoint, decode_message(data), process.start
        )
        self.network.send_message(
            machine.port,
            endpoint,
            data,
            deliver=lambda: self._arrive(endpoint, event, machine),
            fail=lambda: self._feed(machine, process, events.LinkFailed(endpoint)),
        )

    def _arrive(
        self, endpoint: Endpoint, event: events.Input, dialer: SimulatedMachine | None = None
    ) -> None:
        target = self.machines[f"m{self.network.ports[endpoint].number + 1}"]
        if dialer is not None and dialer is not target and dialer.node == target.node:
            self._feed(dialer, dialer.process, events.LinkFailed(endpoint, is_duplicate=True))
        else:
            self._feed(target, target.process, event)

    def _save_next(self, machine: SimulatedMachine, process: Process) -> None:
        if process.is_saving or not process.plane.state.outbox.saves or process.is_over:
            return
        process.is_saving = True
        save = process.plane.state.outbox.saves.next_write()
        self._watch_log(process.node, save)
        delay_s = self.random.uniform(*self._disk_s)

        def write() -> None:
            if not process.is_over and not save.is_rewrite:
                process.journal.append(save.records)

        def sync() -> None:
            if process.is_over:
                return
            if save.is_rewrite:
                process.journal.rewrite(save.records)
            else:
                process.journal.sync()
            self.network.note(f"saved {machine.name}")
            self._feed(machine, process, events.Saved(save))

        self.network.after(delay_s / 2, write)
        self.network.after(delay_s, sync)

    def _map_changed(self, process: Process, cluster_map: ClusterMap | None) -> None:
        shown = "none" if cluster_map is None else f"{cluster_map.cluster[:4]}:{cluster_map.epoch}"
        self.network.note(f"map {process.node[:4]} {shown}")
        self.never_back.map_changed(process.node, cluster_map)
        if cluster_map is not None:
            self.one_map.map_changed(process.node, cluster_map)

    def _check_refusals(self, plane: ControlPlane) -> None:
        """Messages of correct nodes must not be classified as invalid."""
        for reason, count in plane.statistics().counts.items():
            # A lagging node may not know a new member or a restarted one yet.
            known = ("stranger", "start", "cluster")
            is_expected = not reason.startswith("messages_refused") or reason.endswith(known)
            if count and not is_expected:
                raise Violation(f"{plane.state.own_id} refused {count} messages: {reason}")

    def _watch_log(self, node: NodeId, save: Write) -> None:
        for record in save.records:
            if record.kind is RecordKind.RAFT_SNAPSHOT:
                self.logs_match.saved_snapshot(node, *read_snapshot(record))
            elif record.kind is RecordKind.RAFT_ENTRIES:
                cluster, entries = read_entries(record)
                self.logs_match.saved(node, cluster, entries)

    def _watch_leader(self, plane: ControlPlane) -> None:
        if plane.state.log.is_leader and plane.state.map is not None:
            term = plane.state.log.status.term
            self.one_leader.leads(plane.state.own_id, plane.state.map.cluster, term)
