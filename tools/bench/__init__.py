"""`meridian-bench`: measures a running server, or compares Meridian with redis-server and etcd.

The measurements are `profiles.py`, `compare.py`, `cluster.py`, `moves.py`, `growth.py`,
`patterns.py`, `mixed.py` and `idle.py`.
`servers.py` and `etcd.py` start and stop servers, `accounting.py` reads CPU time and memory from
the kernel, `client.py` and `redis_benchmark.py` generate the load, and `report.py` and `plot.py`
format the results.
"""
