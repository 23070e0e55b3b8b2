"""Membership and failure detection: SWIM with Lifeguard, and the phi accrual detector.

See docs/protocols/gossip.md.
"""
