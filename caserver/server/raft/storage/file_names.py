"""The names of the files in a data directory. Commands look for these files without loading the storage."""

LOCK_FILE = "lock"
MARKER_FILE = "node.json"
JOURNAL_FILE = "raft.log"
SNAPSHOT_FILE = "snapshot"
HOLDERS_FILE = "holders.log"  # it has indexes of the log, so it must go when a new log begins
FIRST_STATE = "restore.snap"  # a backup from `init -restore`, until the first start

LIVE_FILES = (MARKER_FILE, JOURNAL_FILE, SNAPSHOT_FILE)
OLD_ENDING = ".old"  # of the copies that `recover import` keeps
# All files that may hold data of a cluster.
DATA_FILES = frozenset((*LIVE_FILES, *(name + OLD_ENDING for name in LIVE_FILES)))
