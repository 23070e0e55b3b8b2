"""Bringing a follower in sync: compare the logs, send what it lacks, then let it follow.

    leader      Probe -->           <-- Match    LogTail ... -->         <-- in_sync
    follower          compares the logs                  appends, fsyncs

The last `LogTail` has all entries up to the end of the tick that sends it, so the entries of the
next tick come by `Replicate`.
"""

from cluster.raft import Role
from cluster.replication.configuration import decode_configuration
from cluster.replication.copies import find_heirs
from cluster.replication.elections import may_follow
from cluster.replication.group import Group
from cluster.replication.link import Link
from cluster.replication.messages import LaterTerm, LogTail, Match, Probe
from cluster.replication.state import NodeState
from storage.entry_format import (
    COUNTS,
    HEADER,
    HEADER_BYTES,
    EntryKind,
    check_effects,
    split_entries,
)
from storage.errors import CorruptionError
from storage.group_log import GroupLog
from storage.group_state import decode_split

#: Half the size of one read from the write-ahead log.
_GROWTH_PER_READ = 16 << 10
_READS_MAX = 64
#: A part for another datacenter gets one more read for each such time since the last part.
_WAIT_PER_READ_S = 0.004
#: After a late answer to a probe, this many repetitions are left out.
_SLOW_RETRIES = 8

# The leader's side.


def send_probes(state: NodeState, link: Link) -> None:
    """Asks the peer up to which index its logs match, at most once per `retry_s` per group."""
    now, options = state.now, state.options
    link.is_probe_due = False
    for number in link.probes:
        probed_at = link.probed_at.get(number)
        if probed_at is not None and now < probed_at + options.retry_s:
            continue
        group = state.groups[number]
        log = group.log
        link.probes[number] = state.tick
        link.probed_at[number] = now
        count = options.probe_terms_max
        terms, writes, history = log.terms(count), log.first_writes(count), log.history(count)
        probe = Probe(
            number,
            group.term,
            terms,
            log.last,
            state.tick,
            writes,
            history,
            configuration=group.newest_configuration,
            set_backs=state.set_backs_of(link.peer),
            reported=group.target.configuration,
        )
        link.messages.append(probe)


def take_match(state: NodeState, link: Link, match: Match) -> None:
    """Starts sending the entries that the peer lacks."""
    group = state.groups.get(match.group)
    if group is None or group.role is not Role.LEADER or group.term != match.term:
        return
    if link.probes.get(match.group) != match.tick:
        if link.probes.get(match.group):
            # The peer needs longer than `retry_s`, so further probes would outdate every answer.
            link.probed_at[match.group] = state.now + _SLOW_RETRIES * state.options.retry_s
        return  # the answer to an earlier probe
    _end_slow_wait(state, link, match.group)
    if match.is_blocked:
        link.blocked.add(match.group)
    else:
        link.blocked.discard(match.group)
    if match.index is None or not group.log.start <= match.index <= group.log.last:
        link.awaits_snapshot.add(match.group)
        link.start_probe(match.group)
        return
    link.awaits_snapshot.discard(match.group)
    del link.probes[match.group]
    if not link.tails:
        link.tail_offset, link.tail_at = state.store.appended_offset, state.now
    link.tails[match.group] = match.index + 1


def _end_slow_wait(state: NodeState, link: Link, number: int) -> None:
    if link.probed_at.get(number, state.now) > state.now:
        link.probed_at[number] = state.now


def send_tails(state: NodeState, link: Link) -> None:
    """Sends the next part of the log tail once the peer has acknowledged the previous one.

    Call it after the tick's entries were appended.
    """
    if link.acked < link.tail_tick:
        return
    tails = link.tails
    for number in list(tails):
        if tails[number] <= state.groups[number].log.start:
            # The log no longer has these entries.
            del tails[number]
            link.start_probe(number)
    groups = [state.groups[number] for number in tails]
    entries, sent = _read_tails(state, link, groups)
    complete = [group for group in groups if tails[group.number] > group.log.last]
    for group in complete:
        sent[group.number] = group.log.last
        del tails[group.number]
        group.receivers.append(link)
        # The follower would read an older, unsent commit index after the tail's, and keep it.
        link.committed.pop(group.number, None)
    # Send even an empty part: its acknowledgement starts the next read.
    link.tail_tick = state.tick
    link.is_ack_wanted = True
    if not sent:
        return
    positions = []
    for number, index in sent.items():
        group = state.groups[number]
        positions.append((number, group.term, min(group.log.applied, index)))
    complete_numbers = [group.number for group in complete]
    link.messages.append(LogTail(b"".join(entries), positions, complete_numbers))


def _read_tails(
    state: NodeState, link: Link, groups: list[Group]
) -> tuple[list[bytes], dict[int, int]]:
    """Returns the next entries, and the last index of each group among them.

    Reading delays clients, so it is limited to about twice the rate at which the log grows. Over a
    long round trip that would be one small read at a time, so the time counts there, too.
    """
    tails, store = link.tails, state.store
    growth, link.tail_offset = store.appended_offset - link.tail_offset, store.appended_offset
    reads = 1 + growth // _GROWTH_PER_READ
    if state.layout is not None and link.peer in state.layout.remote_nodes:
        reads += int((state.now - link.tail_at) / _WAIT_PER_READ_S)
    link.tail_at = state.now
    entries: list[bytes] = []
    sent = {}
    bytes_left = state.options.tail_bytes_max
    for _ in range(min(reads, _READS_MAX)):
        wanted = {
            g.log: tails[g.number] for g in groups if g.log.start < tails[g.number] <= g.log.last
        }
        if not wanted or bytes_left <= 0:
            break
        for entry in store.read_tail(wanted, bytes_left):
            length, _, number, _, index, _ = HEADER.unpack_from(entry)
            assert index == tails[number], (number, index, tails[number])
            tails[number], sent[number] = index + 1, index
            entries.append(entry)
            bytes_left -= length
    return entries, sent


def take_in_sync(state: NodeState, link: Link, number: int, term: int) -> None:
    """Counts the peer's acknowledgements from now on."""
    group = state.groups.get(number)
    if group is None or group.role is not Role.LEADER or group.term != term:
        return
    links = group.in_sync if link.peer in group.replicas else group.learners_in_sync
    if link in group.receivers and link not in links:
        links.append(link)
        if link.peer not in group.target.remote:
            group.in_sync_at = state.now
        state.review()


def take_out_of_sync(state: NodeState, link: Link, number: int, term: int) -> None:
    """Restarts the catch-up of a peer that has stopped following."""
    group = state.groups.get(number)
    if group is not None and group.term == term and group.is_sent_to(link):
        if number in link.awaits_snapshot or link.probes.get(number):
            # The peer has got a copy, from a snapshot or a split. This message can overtake the
            # `Match` that asks for a snapshot, because only that one waits for the journal.
            link.probed_at.pop(number, None)
        state.drop_link(group, link)
        _end_slow_wait(state, link, number)
        link.start_probe(number)


# The follower's side.


def take_probe(state: NodeState, link: Link, probe: Probe) -> None:
    """Accepts the leader of this term, and replies with the last matching index."""
    group = state.find(probe.group)
    if group is None or group.target.is_frozen or link.peer in group.target.removed:
        return
    if any(heir.slots & group.slots for heir in find_heirs(state)):
        return  # this leader's log would take these slots away
    if group.is_split_delayed and group in state.commits:
        return  # the leader repeats its probe
    state.append_received()
    if probe.term < group.term:
        # LaterTerm before a candidate's vote request would make the leader campaign too.
        if group.role is not Role.CANDIDATE or state.name in group.votes:
            link.messages.append(LaterTerm(group.number, group.term))
        return
    if probe.term == group.term and group.role is Role.LEADER:
        return  # impossible: a term has one leader
    if not may_follow(state, group, probe):
        return
    if group.leader != link.peer or probe.term > group.term:
        state.step_down(group, probe.term)
        group.leader = link.peer
        group.was_in_sync, group.unanswered_campaigns = False, 0
        state.learn_leader(group.number, group.term, link.peer)
        state.leaderless.pop(group, None)
    # A leader probes only replicas that are out of sync, so `out_of_sync` need not be sent.
    state.joining.pop(group, None)
    group.follows = group.matched = None
    group.probed_by, group.is_released = link, False
    state.commits.pop(group, None)
    log = group.log
    fork = log.find_fork(probe.history or probe.terms, probe.last, probe.first_writes)
    last = probe.last if fork is None else min(probe.last, fork - 1)
    index = log.find_match(probe.terms, last) if group.has_copy else None
    if log.last_term == 0 < log.last and group.snapshot_term != probe.term:
        index = None  # the leader may continue another remainder with the same index
    group.can_catch_up = index is not None and index >= log.applied
    is_proven = (fork is not None and fork <= log.applied) or _lacks_applied_entries(probe, log)
    # The probe can arrive before the map that shows a restart. Only probes of earlier builds need
    # that evidence: they have no history, so every trim would cause a safety copy.
    is_suspect = bool(probe.history) or state.has_missed_restart(group)
    is_possible = is_suspect and _begins_after_applied_entries(probe, log)
    # Later probes lack the proof once the leader has trimmed many more terms.
    is_contradicted = is_proven or is_possible or group.is_contradicted
    state.set_contradicted(group, is_contradicted and not group.can_catch_up)
    group.has_proof = group.is_contradicted and (is_proven or group.has_proof)
    if index is not None and group.can_catch_up and group.number not in state.installing:
        group.matched, group.next = link, index + 1
        if group.is_damaged:
            state.review()
        else:
            state.needing.pop(group, None)
    else:
        index, group.next = None, log.last + 1
        state.needing[group] = None
        state.wake_background()
    is_blocked = group.blocked_term == group.term
    # Reply only when the term is durable. Otherwise, after a power loss, this node could follow
    # the previous leader again.
    state.send_after_save(link, Match(group.number, group.term, probe.tick, index, is_blocked))


def _lacks_applied_entries(probe: Probe, log: GroupLog) -> bool:
    """Whether the probe proves that its sender lacks the last entry applied to this copy.

    Raft rules that out, unless a majority has lost its data or was restored from older copies.
    """
    term = log.term_at(log.applied)
    if not term:
        return False  # no copy, an empty one, or a remainder
    history = probe.history or probe.terms
    earlier = [other for index, other in history if index <= log.applied]
    if not earlier:
        return any(other < term for _, other in history)  # terms never decrease along a log
    return probe.last < log.applied or earlier[-1] != term


def _begins_after_applied_entries(probe: Probe, log: GroupLog) -> bool:
    """Whether the sender has forgotten the terms with which this copy could be compared."""
    history = probe.history or probe.terms
    return bool(log.term_at(log.applied)) and all(index > log.applied for index, _ in history)


def take_log_tail(state: NodeState, link: Link, tail: LogTail) -> None:
    """Appends missing entries, and starts following once the log is complete.

    Raises:
        CorruptionError: the entries are malformed, or not the next ones.
    """
    state.append_received()
    accepted: dict[int, Group] = {}
    for number, term, _ in tail.groups:
        group = state.groups.get(number)
        if group is not None and group.matched is link and group.term == term:
            accepted[number] = group
    logs, entries = [], []
    ends = {
        n: (group.next - 1, group.log.term_at(group.next - 1)) for n, group in accepted.items()
    }
    for entry in split_entries(tail.entries):
        _, _, number, term, index, _ = HEADER.unpack_from(entry)
        group = accepted.get(number)
        if group is not None:
            last, last_term = ends[number]
            if index != last + 1 or not last_term <= term <= group.term:
                raise CorruptionError("", None, f"entry {index} cannot follow entry {last}")
            check_entry(entry)
            ends[number] = index, term
            logs.append(group.log)
            entries.append(entry)
    for number, group in accepted.items():
        group.next = ends[number][0] + 1
    if entries:
        state.append(logs, entries)
        for group in accepted.values():
            group.configure()
        state.review(state.options.keepalive_s)
    for number, _, committed in tail.groups:
        group = accepted.get(number)
        if group is not None and group.matched is link:
            state.commits[group] = min(committed, group.next - 1)
    for number in tail.complete:
        group = accepted.get(number)
        if group is not None and group.matched is link:
            if group.next == group.log.last + 1:
                _follow(state, group, link)
            else:
                state.stop_following(group)


def check_entry(entry: bytes) -> None:
    """Checks an entry from a peer. Once it is in the log, it is applied at every start.

    Raises:
        CorruptionError: it is malformed.
    """
    length, kind, number, _, _, _ = HEADER.unpack_from(entry)
    if kind == EntryKind.EFFECTS:
        check_effects(entry)
    elif kind == EntryKind.CONFIGURATION:
        decode_configuration(entry[HEADER_BYTES:])
    elif kind == EntryKind.SPLIT:
        decode_split(number, entry[HEADER_BYTES:])
    elif (kind, length - HEADER_BYTES) not in (
        (EntryKind.EMPTY, 0),
        (EntryKind.RECOUNT, COUNTS.size),
    ):
        raise CorruptionError("", None, f"a log entry of kind {kind} cannot have {length} bytes")


def _follow(state: NodeState, group: Group, link: Link) -> None:
    """Starts accepting the entries of each tick, and sends `in_sync` after an fsync.

    The fsync is needed because this node may have acknowledged a tick as fsynced before it
    received that tick's entries for this group.
    """
    group.follows, group.matched = link, None
    state.joining[group] = state.store.appended_offset
    state.is_sync_wanted = True
