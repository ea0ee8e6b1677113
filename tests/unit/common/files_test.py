"""A file is replaced whole, and no other file of the user changes."""

from caserver.common.files import replacing


def test_a_file_of_the_user_with_a_similar_name_stays(tmp_path):
    (tmp_path / "token.new").write_text("mine")

    with replacing(tmp_path / "token") as file:
        file.write(b"written")

    assert {each.name: each.read_text() for each in tmp_path.iterdir()} == {"token.new": "mine", "token": "written"}


def test_the_next_write_removes_the_draft_that_a_crash_left(tmp_path):
    with replacing(tmp_path / "token"):
        (draft,) = tmp_path.iterdir()
    draft.write_text("half a secret")

    with replacing(tmp_path / "token") as file:
        file.write(b"written")

    assert {each.name: each.read_text() for each in tmp_path.iterdir()} == {"token": "written"}
