import pytest
from attrs import evolve

from cluster.bootstrap.options import BootstrapOptions
from cluster.errors import OptionError
from cluster.identity import Endpoint
from cluster.metadata.options import MetadataOptions
from cluster.options import ClusterOptions, ControlOptions, NodeLimits
from cluster.transport.options import TransportOptions

ENDPOINT = Endpoint("127.0.0.1", 7400)
OPTIONS = ClusterOptions(data_directory="data", listening=ENDPOINT, announced=ENDPOINT)


@pytest.mark.parametrize(
    ("name", "change"),
    [
        ("data_directory", {"data_directory": ""}),
        ("inbox_bytes_max", {"limits": NodeLimits(inbox_bytes_max=1)}),
        ("send_bytes", {"transport": TransportOptions(send_bytes=0)}),
        ("confirm_s", {"control": ControlOptions(confirm_s=0)}),
        ("resend_s", {"control": ControlOptions(bootstrap=BootstrapOptions(resend_s=9))}),
        ("kept_entries", {"control": ControlOptions(metadata=MetadataOptions(kept_entries=-1))}),
    ],
)
def test_an_invalid_option_of_any_part_is_named(name: str, change: dict[str, object]) -> None:
    with pytest.raises(OptionError, match=f"^{name} must be"):
        evolve(OPTIONS, **change).validate()


def test_the_secret_is_not_printed() -> None:
    assert "hidden" not in repr(evolve(OPTIONS, secret=b"hidden"))
