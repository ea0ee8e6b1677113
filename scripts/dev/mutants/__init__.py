"""``scripts/mutants``: ``edits`` makes the bugs, ``plugin`` finds the tests that reach them, and ``run`` tries them.

mutmut does not serve here: it chooses functions instead of changed lines, and it skips most decorated functions.
"""
