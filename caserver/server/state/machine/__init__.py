"""Computes the next state from a state and a command. Begin with ``apply``.

Every server must get the same result, in every release. So this folder loads no parser of certificates, whose opinion
may change with its version, no clock and no keyring. Times, serial numbers and sealed keys are part of the command.
"""
