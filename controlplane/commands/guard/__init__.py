"""Keeps automation from destroying anything while the leader's knowledge may be outdated.

A *hold* begins with a restore of the control plane, a doubt about the leader's clock, or the
cluster's shutdown (``holds.py``). During a hold, the applier derives the *effects* of each command
that no client has requested from the records that it changes (``effects.py``). It refuses the
command unless each effect has an *exemption* (``exemptions.py``). A loop therefore needs no check
of its own, provided that it records its intent before it acts. A shutdown also forbids new sagas
and other nodes for VMs, which suspends HA. docs/decisions/0084-holds.md has the reasons.
"""
