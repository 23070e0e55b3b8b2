"""From separate nodes to a cluster; see docs/protocols/bootstrap.md."""
