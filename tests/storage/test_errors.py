"""The texts of storage errors."""

import pytest

from storage import errors


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (errors.CorruptionError("a.sst", 7, "bad"), "a.sst at byte 7 is damaged: bad"),
        (errors.CorruptionError("a.sst", None, "bad"), "a.sst is damaged: bad"),
        (
            errors.FormatVersionError("x", 9, 1),
            "x has format version 9; this build reads version 1",
        ),
        (
            errors.DirectoryLockedError("d", "12"),
            "the data directory d is in use by another process (process 12)",
        ),
        (errors.WorkerError("flush", "died"), "flush failed in its worker: died"),
        (errors.OptionError("n", 0, "at least 1"), "n must be at least 1, not 0"),
        (errors.DiskFullError("full"), "full"),
        (errors.ClosedError(), "the storage engine is not open"),
    ],
)
def test_errors_name_the_file_and_the_problem(error: errors.StorageError, text: str) -> None:
    assert text == str(error)


def test_disk_full_is_a_refusal() -> None:
    assert issubclass(errors.DiskFullError, errors.WriteRefusedError)
    assert issubclass(errors.WriteRefusedError, errors.StorageError)
