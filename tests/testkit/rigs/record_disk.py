"""Connects the records of holders to a disk in memory."""

from caserver.common.environment import InlineWorkers
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.node.record_file import RecordFile
from caserver.server.node.record_keeper import RecordKeeper
from tests.testkit.rigs.nodes import KEYRING


def record_keeper(node, disk, keyring=KEYRING):
    file = RecordFile(disk, StorageKeys(keyring))
    return RecordKeeper(node.log, node.receipts, file, clock=node.clock, workers=InlineWorkers())
