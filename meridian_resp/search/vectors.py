"""Exact distances between vectors. NumPy is imported with the first query that needs it."""

import math
from collections.abc import Sequence

from meridian_resp.search.records import Record
from meridian_resp.search.schema import VECTOR_CODES, Field


def distances(field: Field, target: bytes, records: Sequence[Record]) -> dict[bytes, float]:
    """Returns by key the distance of the nearest vector of each record that has one."""
    import numpy

    options = field.vector
    assert options is not None
    pairs = [
        (record.key, vector)
        for record in records
        if (cell := record.cells[field.place]) is not None
        for vector in cell.terms
    ]
    layout = "<" + VECTOR_CODES[options.type]
    precision = numpy.float64 if options.type == "FLOAT64" else numpy.float32
    with numpy.errstate(all="ignore"):
        numbers = numpy.frombuffer(b"".join([target, *[vector for _, vector in pairs]]), layout)
        if options.type == "BFLOAT16":
            numbers = (numbers.astype(numpy.uint32) << 16).view(numpy.float32)
        rows = numbers.reshape(len(pairs) + 1, options.dimensions).astype(numpy.float64)
        if options.metric == "COSINE" and options.type == "FLOAT64":
            # The norms could overflow or underflow. Scaling by a power of two keeps the angles.
            _, exponents = numpy.frexp(numpy.abs(rows).max(axis=1, keepdims=True))
            rows = numpy.ldexp(rows, -exponents)
        wanted, rows = rows[0], rows[1:]
        # Unlike the operator @, einsum starts no threads.
        if options.metric == "L2":
            rows -= wanted
            results = numpy.einsum("ij,ij->i", rows, rows).astype(precision)
        else:
            products = numpy.einsum("ij,j->i", rows, wanted)
            if options.metric == "COSINE":
                norms = numpy.sqrt(numpy.einsum("ij,ij->i", rows, rows) * (wanted**2).sum())
                products = numpy.where(norms == 0, 0, products / norms).clip(-1, 1)
            results = 1 - products.astype(precision)
    found: dict[bytes, float] = {}
    for (key, _), distance in zip(pairs, results.tolist(), strict=True):
        if distance <= found.get(key, math.inf):  # false for NaN
            found[key] = distance
    return found
