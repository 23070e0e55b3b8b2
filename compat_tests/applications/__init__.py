"""Real applications and libraries against the server under test, each doing a small job.

The same tests pass with redis-server in Meridian's place (see compat_tests/servers.py).
Names contain the hash tag {app} where an application uses several keys at once in a cluster.
"""
