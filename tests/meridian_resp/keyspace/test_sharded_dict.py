"""A sharded dictionary against a plain one."""

import random

from meridian_resp.keyspace.sharded_dict import ShardedDict, free_items, plain


def test_it_behaves_like_a_dict_and_its_first_part_never_grows() -> None:
    rng = random.Random(1)
    model = {b"%d" % number: number for number in range(100)}
    first = model.copy()
    sharded = ShardedDict(first)
    for step in range(1000):
        key = b"%d" % rng.randrange(400)
        assert (key in sharded, sharded.get(key, -1)) == (key in model, model.get(key, -1))
        if rng.random() < 0.3:
            assert sharded.pop(key, None) == model.pop(key, None)
        else:
            sharded[key] = model[key] = step
        assert len(sharded) == len(model)
    assert len(first) < 100
    assert list(zip(sharded, sharded.values(), strict=True)) == list(sharded.items())
    copy = sharded.copy()
    assert sum(iter(lambda: free_items(sharded, 10), False)) == (len(model) - 1) // 10
    assert not any(sharded.parts)
    assert (plain(copy), len(copy)) == (model, len(model))
