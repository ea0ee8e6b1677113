"""The waits of ``revoke`` and ``rotate -wait`` without a command line, by default with the results of the long spellings."""

from caserver.cli.ca import follow as following
from caserver.cli.ca.command_lines import Retry
from caserver.cli.ca.revoke_narrator import Narrator
from caserver.cli.ca.revoke_steps import Run
from caserver.cli.ca.revoke_texts import RevocationPrinter
from caserver.cli.ca.revoke_watch import Watch
from caserver.cli.printers.colour import plain
from caserver.cli.released.revoke import FrozenRevocationPrinter

PLAIN = RevocationPrinter()
FROZEN = FrozenRevocationPrinter()


def stepping(send, pause, tell, *, force, settle):
    narrator = Narrator(_as_printed(tell), Retry(), force=force)
    return Run(send, pause, narrator, force=force, settle=settle)


def watching(send, read, pause, tell, *, force, settle):
    narrator = Narrator(_as_printed(tell), Retry(may_skip=True), force=force)
    return Watch(send, read, pause, narrator, force=force, settle=settle)


def follow(read, tell, pause, *, skips_away=False, printer=FROZEN):
    return following.follow(read, _as_printed(tell), pause, printer=printer.holders, skips_away=skips_away)


def _as_printed(tell):
    return lambda line: tell(plain(line))
