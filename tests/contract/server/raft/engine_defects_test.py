"""Defects of the unmodified pysyncobj 0.3.17, and the tests that prove that our engine does not have them.

Every test in the table must exist. The numbers of the defects never change.
"""

from __future__ import annotations

import ast
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[4]

TESTS: dict[str, tuple[str, ...]] = {
    "D1 nothing is flushed to the disk": (
        "unit/server/raft/storage/journal_test.py::test_synced_entries_term_vote_and_commit_survive_a_power_loss",
        "unit/server/raft/engine_test.py::test_a_commit_survives_the_power_loss_of_all_servers",
        "fault/raft_kill_test.py::test_acknowledged_commands_survive_killing_all_servers_at_once",
    ),
    "D2 a snapshot newer than the log clears the log": (
        "unit/server/raft/storage/journal_test.py::test_a_crash_before_the_log_was_shortened",
        "unit/server/raft/storage/journal_test.py::test_a_crash_while_a_leaders_snapshot_is_installed",
    ),
    "D3 the log is rewritten entry by entry": (
        "unit/server/raft/storage/journal_test.py::test_a_crash_while_shortening_leaves_the_whole_log",
    ),
    "D4 a late message removes acknowledged entries": (
        "unit/server/raft/protocol_test.py::test_stock_a_repeated_message_erases_acknowledged_entries",
        "unit/server/raft/protocol_test.py::test_a_repeated_message_erases_nothing_and_no_acknowledged_command_is_lost",
        "unit/server/raft/protocol_test.py::test_a_follower_that_catches_up_never_loses_an_entry_again",
        "sim/truncation_test.py::test_clusters_with_the_warning_never_diverge",
    ),
    "D5 replies have no term": (
        "unit/server/raft/protocol_test.py::test_stock_an_answer_of_an_old_term_commits_an_entry_that_a_minority_holds",
        "unit/server/raft/protocol_test.py::test_a_reply_of_an_old_term_is_ignored",
    ),
    "D6 messages of unauthenticated senders are unpickled": (
        "unit/server/raft/seam_test.py::test_nothing_is_ever_unpickled",
        "cluster/trust_test.py::test_a_running_agent_unpickles_nothing",
        "cluster/streams_test.py::test_a_dialler_without_a_certificate_is_closed",
        "cluster/streams_test.py::test_a_name_that_the_certificate_does_not_hold_is_refused",
    ),
    "D7 a command that raises is applied again and again": (
        "unit/server/raft/engine_test.py::test_a_defect_in_apply_stops_the_server_naming_the_entry",
        "cluster/raft_thread_test.py::test_a_failing_apply_ends_the_thread_with_the_reason",
    ),
    "D8 a callback that raises applies its command twice": (
        "unit/server/raft/replicated_log_test.py::test_a_cancelled_caller_does_not_disturb_others",
        "unit/server/raft/replicated_log_test.py::test_a_failing_selector_fails_its_own_waiters_only",
    ),
    "D9 a damaged snapshot is ignored without an error": (
        "unit/server/raft/storage/snapshot_file_test.py::test_no_flipped_bit_is_read",
        "unit/server/raft/compaction_test.py::test_a_damaged_snapshot_from_the_leader_replaces_nothing",
        "fault/disk_test.py::test_a_damaged_directory_is_refused_with_the_remedy",
    ),
    "D10 a log without a snapshot file loses everything at the first compaction": (
        "unit/server/raft/compaction_test.py::test_a_snapshot_shortens_the_log_and_a_restart_continues_from_it",
        "unit/server/raft/storage/journal_test.py::test_a_snapshot_without_a_journal",
    ),
    "D11 a node that lost its disk votes and acknowledges": (
        "unit/server/raft/protocol_test.py::test_a_wiped_server_neither_votes_nor_counts_for_commits",
        "unit/server/raft/membership_test.py::test_two_of_three_wiped_servers_start_no_new_log",
        "fault/wiped_node_test.py::test_a_wiped_server_has_no_vote_until_it_rejoins",
    ),
    "D12 a damaged vote allows a second vote": (
        "unit/server/raft/storage/journal_test.py::test_a_second_vote_in_one_term_is_impossible",
        "unit/server/raft/storage/journal_test.py::test_no_flipped_bit_ever_yields_another_log",
    ),
    "D13 a commit index beyond the log acknowledges without replication": (
        "unit/server/raft/protocol_test.py::test_stock_a_commit_index_beyond_the_log_acknowledges_without_replication",
        "unit/server/raft/protocol_test.py::test_a_commit_index_beyond_the_log_refuses_to_start",
    ),
    "D14 without checksums, unfinished writes are not detected": (
        "unit/server/raft/storage/journal_test.py::test_a_torn_tail_is_cut_before_anything_follows_it",
        "unit/server/raft/storage/journal_test.py::test_a_zeroed_tail_that_holds_committed_entries_is_noticed",
        "fault/disk_test.py::test_an_unfinished_write_is_removed_and_acknowledged_changes_stay",
    ),
    "D15 a full disk kills the process in the middle of a write": (
        "fault/disk_test.py::test_a_full_disk_stops_the_leader_and_loses_nothing",
        "fault/disk_test.py::test_a_failing_flush_stops_the_leader_and_loses_nothing",
    ),
    "D16 an isolated leader does not step down for half a minute": (
        "unit/server/raft/engine_test.py::test_an_isolated_leader_steps_down_within_an_election_timeout",
    ),
    "D17 the listener stops when file descriptors run out": (
        "cluster/streams_test.py::test_the_listener_continues_after_descriptors_ran_out",
        "cluster/trust_test.py::test_idle_connections_to_the_internal_ports_do_not_disturb_the_leader",
    ),
    "D18 no pre-vote, votes count twice, stale leaders do not learn of the new one": (
        "unit/server/raft/protocol_test.py::test_stock_a_follower_that_misses_one_timeout_deposes_the_leader",
        "unit/server/raft/protocol_test.py::test_a_follower_that_misses_one_timeout_changes_nothing",
        "unit/server/raft/protocol_test.py::test_stock_one_vote_delivered_twice_elects_a_leader_of_five",
        "unit/server/raft/protocol_test.py::test_one_vote_delivered_twice_is_one_vote",
        "unit/server/raft/protocol_test.py::test_a_leader_of_an_old_term_learns_the_new_one_and_steps_down",
    ),
    "D19 proposals hang when their answer is lost": (
        "unit/server/raft/replicated_log_test.py::test_a_command_that_no_majority_confirms_in_time_is_unknown",
        "unit/server/raft/compaction_test.py::test_an_outcome_behind_an_installed_snapshot_is_unknown",
        "unit/server/node/to_leader_test.py::test_an_election_ends_the_wait_for_a_silent_leader",
    ),
    "D20 commands contain method numbers, which differ between versions": (
        "unit/server/raft/engine_test.py::test_a_command_that_cannot_be_read_stops_the_server",
        "unit/server/raft/engine_test.py::test_an_entry_of_an_unknown_kind_stops_the_server",
        "unit/server/state/machine/codec_test.py::test_every_command_survives_a_round_trip",
    ),
    "D21 snapshots are made in a fork": (
        "unit/server/raft/replicated_log_test.py::test_a_snapshot_is_written_in_slices_between_other_work",
    ),
    "D22 a server that restarts with an old list of servers elects itself": (
        "unit/server/raft/membership_test.py::test_stock_lists_one_server_apart_elect_two_leaders_of_one_term",
        "unit/server/raft/membership_test.py::test_servers_with_lists_one_server_apart_never_link_and_elect_no_leader",
    ),
    "D23 a repeated command is applied twice": (
        "unit/server/state/machine/apply_test.py::test_a_repeated_id_is_refused_for_every_command",
        "unit/server/state/machine/apply_test.py::test_the_latest_ids_stay_when_a_clock_is_set_forward",
        "unit/server/node/to_leader_test.py::test_a_change_with_a_lost_answer_is_retried",
    ),
    "D24 names are resolved in the tick, reconnects wait five seconds": (
        "cluster/streams_test.py::test_peers_may_be_dialled_by_host_name",
        "cluster/streams_test.py::test_a_host_name_that_does_not_resolve_is_tried_again",
        "cluster/streams_test.py::test_a_peer_that_restarts_at_another_address_is_found_again",
    ),
}


@cache
def names_in(file: Path) -> set[str]:
    functions = (ast.FunctionDef, ast.AsyncFunctionDef)
    return {each.name for each in ast.walk(ast.parse(file.read_text())) if isinstance(each, functions)}


@pytest.mark.parametrize("defect", TESTS)
def test_the_tests_of_a_defect_exist(defect: str) -> None:
    for test in TESTS[defect]:
        file, _, name = test.partition("::")
        assert name.startswith("test_")
        assert name in names_in(ROOT / "tests" / file), f"{test} does not exist: name the test that replaces it"


def test_the_numbers_have_no_gap() -> None:
    assert [defect.split()[0] for defect in TESTS] == [f"D{number}" for number in range(1, 25)]
