"""How long programs need to load new files, in seconds. Workload agents, servers and commands depend on these times."""

COMMAND_TIMEOUT = 30.0  # for one run of a reload command
PAUSE = 5.0  # that a workload agent waits between the end of a reload and the next one, unless a check ends it
SETTLE = PAUSE + 2.0  # that a step of a revocation gives to programs which cannot confirm their files
