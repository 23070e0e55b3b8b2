"""How a history is mixed: how often which fault happens, and what the clients do."""

from random import Random

import attrs

from cluster.replication.options import ReplicationOptions


@attrs.frozen(kw_only=True)
class Mixture:
    """The probability of each event per step. A history draws its own mixture."""

    steps: int = 300
    step_s: float = 0.003
    reads: tuple[int, ...] = (1, 3, 9)
    """How many messages of a peer a tick reads."""
    kills: float = 0.0
    crashes: float = 0.0
    """Kills at a place in the middle of a tick."""
    ambushes: float = 0.0
    """The same for leaders that do not serve yet."""
    power_losses: float = 0.0
    power: str = "none"
    """none; minority: committed entries survive; many: only fsynced ones do."""
    resets: float = 0.0
    stalls: float = 0.0
    """Delays in one direction."""
    pauses: float = 0.0
    hand_overs: float = 0.0
    """Elections although the leader is alive."""
    full_disks: float = 0.0
    moves: float = 0.0
    splits: float = 0.0
    trims: float = 0.0
    """A node forgets its backlog, so that replicas which lag need snapshots."""
    repairs: float = 0.0
    """A copy is marked as damaged."""
    skew: float = 0.02
    """By how much a clock may run faster or slower."""
    background: float = 0.3
    """Steps of transfers, and new cluster maps that reach a node."""
    syncs: float = 0.3
    requests: float = 0.5
    clients: int = 5
    linearizable: float = 0.0
    """Share of the commands at LINEARIZABLE."""
    tail_bytes_max: int = 10_000
    message_bytes_max: int = 10_000
    """As in `ReplicationOptions`."""

    @classmethod
    def draw(cls, random: Random) -> Mixture:
        """Some kinds of faults at a time: too many of them leave no time for commands."""
        choice = random.choice
        power = choice(("none", "none", "minority", "many"))

        def rate(*rates: float) -> float:
            return choice(rates) if random.random() < 0.4 else 0.0

        return cls(
            steps=choice((150, 300, 500)),
            step_s=choice((0.001, 0.003, 0.006)),
            reads=choice(((1, 3, 9), (0, 9), (0, 1, 99), (99,))),
            kills=rate(0.01, 0.03),
            crashes=rate(0.01, 0.03),
            ambushes=rate(0.03, 0.1),
            power_losses=choice((0.005, 0.02)) if power != "none" else 0,
            power=power,
            resets=rate(0.01, 0.03),
            stalls=rate(0.01, 0.05),
            pauses=rate(0.01, 0.03),
            full_disks=rate(0.01),
            hand_overs=rate(0.02, 0.1),
            moves=choice((0, 0.01, 0.03)),
            splits=rate(0.005, 0.02),
            trims=rate(0.01, 0.05),
            repairs=rate(0.02),
            skew=choice((0.02, 0.3)),
            background=choice((0.1, 0.5, 1)),
            syncs=choice((0.1, 0.3, 1)),
            requests=choice((0.3, 1)),
            clients=choice((2, 4, 8)),
            linearizable=1 if power == "many" else choice((0, 0, 0.2)),
            tail_bytes_max=choice((1, 200, 10_000)),
            message_bytes_max=choice((200, 10_000)),
        )


OPTIONS = ReplicationOptions(
    election_timeout_s=0.3,
    keepalive_s=0.08,
    campaign_interval_s=0.06,
    retry_s=0.1,
    hand_back_after_s=0.5,
    quorum_timeout_s=0.5,
)
