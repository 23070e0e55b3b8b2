"""`--workers N`: several nodes behind one port; see docs/workers.md.

The *main process* (`main_process.py`) starts the workers, accepts clients and hands their sockets
to the workers in turn. Each *worker* (`worker.py`) is a cluster node in a process of its own.
"""
