from attrs import frozen

from cluster.errors import OptionError
from cluster.identity import Endpoint


@frozen
class BootstrapOptions:
    """Timeouts and limits of the bootstrap.

    Attributes:
        stable_s: how long membership must be unchanged before a node proposes.
        candidate_delay_s: each candidate waits this much longer than the one before it.
        claims_timeout_s: how long the proposer waits for each node to report the slots that it
            claims. Nodes that do not answer are left out.
        prepare_timeout_s: the proposer aborts unless all members have prepared by then.
        resend_s: interval between repeated messages of the proposer.
        incomplete_s: how long a participant refuses proposals that omit a node it knows, and how
            long a proposer waits for nodes that take part in another proposal.
        query_s: interval between queries about an open proposal.
        abort_s: a participant aborts when the proposer has been dead for this long.
        form_timeout_s: timeout of a `Form` request.
        replicas: copies per datacenter in the new cluster.
        is_bootstrap: form a single-node cluster if no other node is known at the start.
        seed_wait_s: with `is_bootstrap`, how long the node first waits for an answer of `seeds`.
        members_min: fewer nodes form a cluster only if an operator asks for it.
        machines_min: the same for the machines of these nodes.
        seeds: the same for nodes that do not include more than half of these.
        warning_interval_s: interval between warnings that this node cannot proceed.
        aborted_max: how many aborted proposals are remembered.
    """

    stable_s: float = 1.0
    candidate_delay_s: float = 10.0
    claims_timeout_s: float = 2.0
    prepare_timeout_s: float = 5.0
    resend_s: float = 0.5
    incomplete_s: float = 10.0
    query_s: float = 1.0
    abort_s: float = 60.0
    form_timeout_s: float = 30.0
    replicas: int = 3
    is_bootstrap: bool = False
    seed_wait_s: float = 5.0
    members_min: int = 0
    machines_min: int = 0
    seeds: frozenset[Endpoint] = frozenset()
    warning_interval_s: float = 60.0
    aborted_max: int = 256

    def validate(self) -> None:
        """Raises OptionError for the first invalid option."""
        round_s = self.claims_timeout_s + self.prepare_timeout_s
        for name, is_valid, allowed in (
            ("stable_s", self.stable_s > 0, "more than 0"),
            ("resend_s", 0 < self.resend_s < self.claims_timeout_s, "below claims_timeout_s"),
            ("prepare_timeout_s", self.prepare_timeout_s > self.resend_s, "more than resend_s"),
            ("candidate_delay_s", self.candidate_delay_s >= round_s, f"at least {round_s}"),
            ("incomplete_s", 0 <= self.incomplete_s < self.abort_s, "below abort_s"),
            ("query_s", self.query_s > 0, "more than 0"),
            ("abort_s", self.abort_s > round_s, f"more than {round_s}"),
            ("seed_wait_s", self.seed_wait_s >= 0, "at least 0"),
            ("replicas", self.replicas >= 1, "at least 1"),
            ("aborted_max", self.aborted_max >= 1, "at least 1"),
        ):
            if not is_valid:
                raise OptionError(name, getattr(self, name), allowed)
