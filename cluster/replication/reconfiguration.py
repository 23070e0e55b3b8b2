"""A leader changes its group until the group matches the cluster map.

One step at a time: it splits the group, brings missing nodes in sync as learners, appends a joint
configuration and then the new one, and reports the voters. Each step follows from the log and the
map alone, so the next leader continues where this one stopped. A leader that is no longer a voter
transfers its leadership (timers.py).
"""

from cluster.identity import NodeId
from cluster.metadata.commands import VoterReport
from cluster.raft.quorum import majority_of
from cluster.replication.configuration import Configuration, encode_configuration
from cluster.replication.group import Group
from cluster.replication.layout import Layout
from cluster.replication.messages import Release
from cluster.replication.sender import append_change
from cluster.replication.state import NodeState
from storage.entry_format import COUNTS, EntryKind
from storage.group_state import SplitPart, encode_split


def reconfigure(state: NodeState, layout: Layout, group: Group) -> None:
    """Takes the next step in a group led here."""
    for name in group.members:
        link = state.links.get(name)
        if link is not None and not group.is_sent_to(link):
            link.start_probe(group.number)
    if not group.is_serving or group.configuration_index > group.log.applied:
        return
    if group.is_joint:
        group.configure()  # the configuration is committed now
    configuration, target = group.configuration, group.target
    if group.quorum.has_lost_majority or group.is_source:
        # No joint configuration is needed, because the quorum already consists of all remaining
        # voters.
        _change(state, group, group.replicas)
    elif configuration.outgoing:
        _change(state, group, configuration.voters)
    elif group.is_outdated or not target.wanted:
        return  # the group has a later leader, or this node has an old map
    elif not target.reported and group.configuration_index == 0:
        # This group comes from a split. Once its voters are reported, the parent group may move.
        # So first commit a configuration, which makes a majority fsync the new group.
        _change(state, group, configuration.voters)
    else:
        _release_others(state, group)
        if not target.reported or configuration.number > target.configuration:
            _report(state, group)
        elif target.is_unconfirmed:
            # A leader starts no change while its log has a newer configuration than its map. So
            # this entry ends the cancelled change for leaders with older maps, too.
            _change(state, group, configuration.voters)
        elif set(configuration.voters) != set(target.reported):
            # The voters that knew of the split were lost, and the last one has split again.
            _change(state, group, configuration.voters)
        elif group.is_settled:
            _follow_map(state, layout, group)
        if group.log.is_estimate and group.is_settled:
            _recount(state, group)


def _follow_map(state: NodeState, layout: Layout, group: Group) -> None:
    verified, group.awaits_repair = state.verified.pop(group, None), False
    slots = layout.partitions[group.number].slots
    if slots != group.slots:
        if slots & group.slots == slots:  # otherwise the map is older than the log
            _split(state, layout, group)
        return
    wanted, voters = group.target.wanted, group.configuration.voters
    if set(wanted) == set(voters) or not all(c.voters for c in layout.children(group.number)):
        return
    ready = {state.name, *[link.peer for link in group.in_sync + group.learners_in_sync]}
    has_majority = len(ready.intersection(wanted)) >= majority_of(len(wanted))
    if not (has_majority and ready.union(voters).issuperset(wanted)):
        return
    damaged = {name for name, link in state.links.items() if group.number in link.damaged}
    if group.is_damaged:
        damaged.add(state.name)
    if damaged.issuperset(ready.intersection(wanted)):
        group.awaits_repair = True  # the leaving voters may have the last intact copies
        state.review(state.options.retry_s)
    elif len(wanted) == 1 and wanted[0] in voters and verified != wanted[0]:
        # A bad block is known only after a read. No snapshot has read this copy.
        state.unverified[group] = wanted[0]
        state.review(state.options.retry_s)
    else:
        _change(state, group, wanted, voters)


def _change(
    state: NodeState, group: Group, voters: tuple[str, ...], outgoing: tuple[str, ...] = ()
) -> None:
    body = encode_configuration(Configuration(voters, outgoing, group.newest_configuration + 1))
    append_change(state, group, EntryKind.CONFIGURATION, body)


def _split(state: NodeState, layout: Layout, group: Group) -> None:
    parts = [SplitPart(group.number, layout.partitions[group.number].slots.ranges)]
    for child in layout.children(group.number):
        slots = layout.first_slots(child)
        if slots & group.slots == slots:
            parts.append(SplitPart(child.number, slots.ranges))
    state.corrections.pop(group, None)
    append_change(state, group, EntryKind.SPLIT, encode_split(parts))


def _recount(state: NodeState, group: Group) -> None:
    correction = state.corrections.pop(group, None)
    if correction is None:
        state.wake_background()
        return
    keyspace, keys, expiring = group.log.last_counts()
    if keyspace == correction.keyspace:  # otherwise, FLUSHALL has made the counts exact
        keys, expiring = keys + correction.keys, expiring + correction.expiring
    append_change(state, group, EntryKind.RECOUNT, COUNTS.pack(keyspace, keys, expiring))


def _release_others(state: NodeState, group: Group) -> None:
    for link in state.links.values():
        if link.peer not in group.members and group.is_sent_to(link):
            state.drop_link(group, link)
            link.messages.append(Release(group.number, group.term))


def _report(state: NodeState, group: Group) -> None:
    """Reports the voters repeatedly until the map has them."""
    number, retry_s = group.configuration.number, state.options.retry_s
    last, reported_at = state.reported.get(group.number, (None, 0.0))
    if last != number or state.now >= reported_at + retry_s:
        state.reported[group.number] = number, state.now
        voters = tuple(map(NodeId, group.configuration.voters))
        state.reports[group.number] = VoterReport(group.number, voters, number)
    state.review(retry_s)
