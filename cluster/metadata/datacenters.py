"""Applies the commands about copies in other datacenters.

All voters of a partition are in the home datacenter. The replicas that are placed in another
datacenter get data only if an operator has asked for copies there (`ClusterMap.copies`). These
*remote copies* follow the log, but do not vote. docs/datacenters.md describes the commands.
"""

from msgspec.structs import replace

from cluster.metadata.commands import DropCopies, SetCopies, SetHome
from cluster.metadata.partition_changes import (
    CHECKING_PROTOCOL,
    is_changing_home,
    started,
    with_cancelled_moves,
    with_partitions,
    with_target,
)
from cluster.metadata.rejection import require
from cluster.metadata.values import (
    COPIES_PREFIX,
    FENCING_PROTOCOL,
    REPLICAS_MAX,
    TAKEN_BACK_PREFIX,
    ClusterMap,
    MapPartition,
    Placements,
    nodes_in,
    replicas_in,
)
from cluster.slots import SlotSet

#: The first protocol version with remote copies.
PROTOCOL = 5
#: The first protocol version in which a switchover keeps the copies that a running move leaves.
KEEPING_PROTOCOL = 9
FAILOVER_RUNS = "a failover is not finished yet; see meridian-ctl status"


def set_copies(current: ClusterMap, command: SetCopies) -> ClusterMap:
    name, count, home = command.datacenter, command.count, current.home_datacenter
    require(current.protocol >= PROTOCOL, f"all nodes must support protocol version {PROTOCOL}")
    require(not current.orphans(), FAILOVER_RUNS)
    require(count <= REPLICAS_MAX, f"a datacenter has at most {REPLICAS_MAX} copies")
    if not count:
        require(
            not current.taken_back,
            "some partitions have yet to confirm that a switchover was taken back",
        )
        others = {n: v for n, v in current.settings.items() if n != COPIES_PREFIX + name}
        return replace(current, settings=others)
    require(name != home, f"{name} is the home datacenter, which has {current.replicas} copies")
    require(
        any(m.datacenter == name and m.is_storage for m in current.members.values()),
        f"no member that stores data is in datacenter {name}",
    )
    if name not in current.copies:
        partitions = current.partitions.values()
        require(
            all(
                replicas_in(p.placements, home) and replicas_in(p.target, home) for p in partitions
            ),
            f"some partitions are placed outside the home datacenter {home}; move them back first",
        )
        # The plan so far had `replicas` nodes in this datacenter. None of them has data.
        current = with_partitions(
            current,
            *(
                replace(
                    p,
                    placements=(placements := _cut(p.placements, name, count)),
                    planned=() if (new := _cut(p.planned, name, count)) == placements else new,
                )
                for p in partitions
            ),
        )
    return replace(current, settings={**current.settings, COPIES_PREFIX + name: str(count)})


def _cut(placements: Placements, datacenter: str, count: int) -> Placements:
    return tuple((n, nodes[:count] if n == datacenter else nodes) for n, nodes in placements)


def set_home(current: ClusterMap, command: SetHome) -> ClusterMap:
    """The leaders of the groups then change their voters, as in any move."""
    name, home = command.datacenter, current.home_datacenter
    if name == home:
        return current
    require(not current.orphans(), FAILOVER_RUNS)
    require(name in current.copies, f"datacenter {name} has no copies")
    for partition in current.partitions.values():
        there = partition.replicas(name)
        needed = min(current.replicas, max(1, len(partition.replicas(home))))
        require(
            len(there) >= needed,
            f"partition {partition.number} has only {len(there)} of {needed} copies in {name}",
        )
        require(
            set(there) == set(replicas_in(partition.target, name)),
            f"the copies in {name} are moving; try again when the moves have finished",
        )
    if current.protocol >= CHECKING_PROTOCOL:
        check_voters(current, name)
    if current.protocol >= FENCING_PROTOCOL:
        # These groups may have changed their voters without a report, or may still do so.
        unfinished = [p.slots for p in current.partitions.values() if is_changing_home(current, p)]
        slots = SlotSet.union([current.slots_in(TAKEN_BACK_PREFIX + home), *unfinished])
        current = current.with_slots_in(TAKEN_BACK_PREFIX + home, slots)
    at_home = [p for p in current.partitions.values() if not is_changing_home(current, p)]
    current = with_cancelled_moves(current, {p.number: p.replicas(name) for p in at_home})
    if current.protocol >= KEEPING_PROTOCOL:
        kept = [_with_leaving_voters(current, p) for p in current.partitions.values()]
        current = with_partitions(current, *kept)
    return with_home(current, name)


def check_voters(current: ClusterMap, name: str) -> None:
    """Rejects a switchover that would leave fewer voters, or place a node twice.

    During another switchover, the voters can be more than those placed at home. And a voter that
    has restarted in the home may be placed elsewhere, so `_with_leaving_voters` would repeat it.
    """
    home = current.home_datacenter
    for partition in current.partitions.values():
        voters, copies = current.voters_of(partition), len(partition.replicas(name))
        require(
            copies >= min(len(voters), current.replicas),
            f"partition {partition.number} has {len(voters)} voters, but would have only "
            f"{copies} in {name}. Add copies there first: meridian-ctl datacenter copies",
        )
        elsewhere = set(nodes_in(partition.placements)).difference(partition.replicas(home))
        for member in (current.members[node] for node in voters if node in elsewhere):
            require(
                member.datacenter != home,
                f"node {member.label} has changed its datacenter. Try again when its partitions "
                "have moved, or restart it in its former datacenter",
            )


def _with_leaving_voters(current: ClusterMap, partition: MapPartition) -> MapPartition:
    """Places the voters that a running move at home leaves, until `DropCopies`.

    Only their vote keeps their copies, and a switchover ends it without waiting for the new ones.
    """
    home = current.home_datacenter
    placed = partition.replicas(home)
    leaving = tuple(
        node
        for node in current.voters_of(partition)
        if node not in placed and current.members[node].datacenter == home
    )
    if not (placed and leaving):
        return partition
    placements = tuple(sorted({**dict(partition.placements), home: placed + leaving}.items()))
    return with_target(replace(partition, placements=placements), partition.target)


def with_home(current: ClusterMap, name: str) -> ClusterMap:
    """Changes the home datacenter. The former one keeps copies."""
    former = {COPIES_PREFIX + current.home_datacenter: str(current.replicas)}
    return replace(current, home_datacenter=name, settings={**former, **current.settings})


def drop_copies(current: ClusterMap, command: DropCopies) -> ClusterMap:
    """Finishes moves of remote copies. Skips the partitions that have changed meanwhile."""
    numbers = set(command.partitions) - current.splitting()
    finished = [
        replace(p, placements=p.target, planned=())
        for number, p in current.partitions.items()
        if number in numbers and p.epoch <= command.at_epoch and started(current, p) == p
    ]
    return with_partitions(current, *finished)
