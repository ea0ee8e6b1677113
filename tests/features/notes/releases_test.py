"""Notes pass between servers and commands of different releases."""

import json

import pytest

from caserver.common.former_sentences.notes import note_of, notes_of
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.errors import InvalidRequest
from caserver.server.node.frames import VERSION, decode_answer, encode_answer
from caserver.server.operations.federation import PartnerChanged
from caserver.server.state.stored.level_numbers import CODES_LEVEL

REMOVAL = Note(NoteCode.REMOVE_ROOT, "Remove the root aa from the trust bundle.", root="aa")
NONSENSE = Note(NoteCode.BAR_SUBJECT, "nonsense", subject="ci", methods=["a", "b"], tokens=2)


def frame_with(*warnings):
    return {"version": VERSION, "answer": {"type": "PartnerChanged", "index": 5, "warnings": list(warnings)}}


def test_a_follower_gets_the_facts_of_the_leader():
    sent = {"Text": "nonsense", "Code": "BarSubject", "Values": {"subject": "ci", "methods": ["a", "b"], "tokens": 2}}

    frame = encode_answer(PartnerChanged(5, (NONSENSE,)), CODES_LEVEL)

    assert json.loads(frame) == frame_with(sent)
    assert [(note, note.coded) for note in decode_answer(frame).warnings] == [("nonsense", NONSENSE.coded)]


def test_at_a_released_level_only_the_sentence_travels_and_the_follower_derives_its_code():
    frame = encode_answer(PartnerChanged(5, (REMOVAL, NONSENSE)), CODES_LEVEL - 1)

    assert json.loads(frame) == frame_with(REMOVAL, "nonsense")
    assert [note.coded for note in decode_answer(frame).warnings] == [REMOVAL.coded, {"Code": "Other", "Values": {}}]


@pytest.mark.parametrize("sent", [5, None, {"Text": "a"}, {"Text": "a", "Code": "Stolen", "Values": {"id": {}}}])
def test_a_frame_with_a_malformed_note_is_refused(sent):
    with pytest.raises(InvalidRequest):
        decode_answer(json.dumps(frame_with(sent)).encode())


def test_the_code_of_a_later_release_becomes_other():
    coded = {"Code": "Novel", "Values": {"root": "aa"}}

    (at_follower,) = decode_answer(json.dumps(frame_with({"Text": "news", **coded})).encode()).warnings

    assert at_follower.code is note_of("news", coded).code is NoteCode.OTHER


def test_a_sentence_that_has_a_code_is_not_read():
    assert notes_of([str(REMOVAL)], [NONSENSE.coded])[0].coded == NONSENSE.coded


@pytest.mark.parametrize(
    ("sentence", "code"),
    [
        ("the token comes from a login of ci. A thief who can log in again gets new leaves", "SubjectCanLogIn"),
        ("a partner accepts the stolen leaves until it has fetched the withdrawal", "PartnersConfirm"),
        ("Round 3 of 3: keep only the secret of key 1a on n1, n2, and reload.", "RemoveFormerSecrets"),
        ("Round 1 of 3: add the secret of key 1a as the last line on n2, and reload there.", "Other"),
        ("the server goes on, but the command failed", "SecretNotOpened"),
        ("restart the agent to use it", "Other"),
        ("n4 is not connected: no attempt has ended yet", "PeerNotConnected"),
        ("n4 has caught up, and waits for its vote", "Other"),
        ("service has no live leaf; if you expected one, check the name", "NoLiveLeaf"),
        ("Nothing changes.", "NothingChanges"),
        ("a.org is shared with the service db", "NameShared"),
        ("leaves of the service db may have a.org until 2027-01-01T00:00:00Z", "NameStillInUse"),
        ("The root is replaced automatically every 2160h, and now because it is older.", "RotationBecomesDue"),
        ("The root is not replaced automatically.", "Other"),
    ],
)
def test_a_sentence_of_a_former_release_gets_its_code(sentence, code):
    assert note_of(sentence, None).code == code


def test_the_number_of_further_partners_is_no_part_of_a_name():
    note = note_of("the servers of the partners a.example, b.example and 2 more confirm the withdrawal", None)

    assert note.values == {"partners": ["a.example", "b.example"]}


def test_only_a_host_has_a_name_before_its_id():
    assert note_of("host web (1a)", None).values == {"kind": "host", "name": "web", "id": "1a"}
    assert not note_of("service web (old)", None).value("name")
