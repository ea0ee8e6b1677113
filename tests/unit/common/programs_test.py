from __future__ import annotations

import pytest

from caserver.client.client import ClientSettings
from caserver.common.programs import read_command
from caserver.common.text.values import Misread
from caserver.host.workload.commands import execute
from caserver.host.workload.settings import read_settings


def script(directory, content, mode=0o755):
    path = directory / "reload"
    path.write_bytes(content)
    path.chmod(mode)
    return str(path)


@pytest.mark.parametrize(
    "text",
    ["echo copied\ntouch reloaded\n", "  true\r\n\r\n  true a\r\n", "true \\\n a\ncd /", "true 'a\nb'\ntrue\n  -x"],
)
def test_several_commands_are_refused(text):
    with pytest.raises(Misread, match=r"needs a shell.*sh -c"):
        read_command(text, print)


@pytest.mark.parametrize(
    ("given", "arguments", "warning"),
    [
        ("\ntrue a\n\n", ["a"], ""),
        ("true \\\ntrue a\\\r\nb\n", ["true", "ab"], ""),
        ("true\n-s reload\n  --quiet\n", ["-s", "reload", "--quiet"], ""),
        ("true -c 'a \\\n b\ntrue'", ["-c", "a \\\n b\ntrue"], ""),
        ("true exec web\n  true -s reload", ["exec", "web", "true", "-s", "reload"], "all lines count as one command"),
        ("true\nno-such-program\ntrue", ["no-such-program", "true"], "all lines count as one command"),
        ("true -HUP $MAINPID", ["-HUP", "$MAINPID"], '"$MAINPID" is passed as it is'),
        ("true ~/a", ["~/a"], '"~" is passed as it is'),
        ("true # reload", ["#", "reload"], '"#" is passed as it is'),
        ("true '$A' a#b a~/", ["$A", "a#b", "a~/"], ""),
        (["true", "a", "&&", "b"], ["a", "&&", "b"], '"&&" is passed to true as an argument'),
        (["true", "2>&1"], ["2>&1"], '"2>&1" is passed to true'),
        (["true", ";", "b"], [";", "b"], '";" is passed to true'),
        (["true", "-c", "a && b"], ["-c", "a && b"], ""),
        (["true", "-exec", "touch", "{}", ";"], ["-exec", "touch", "{}", ";"], ""),
    ],
)
def test_one_command_keeps_its_arguments(given, arguments, warning):
    warnings = []

    assert read_command(given, warnings.append) == ("true", *arguments)
    assert [warning in each for each in warnings] == [True] * bool(warning)


def test_a_warning_names_file_line_and_key(tmp_path):
    file = tmp_path / "a.hcl"
    file.write_text('workload "web.v2" {\n  directory = "/run/web"\n  exec = ["true", "&&", "true"]\n}')

    (warning,) = read_settings([str(file)], client=ClientSettings()).warnings

    assert warning.startswith(f'{file}:3: workload.web.v2.exec: "&&" is passed to true')


def test_the_program_may_be_in_the_home_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    program = script(tmp_path, b"#!/bin/sh\n")

    assert read_command("~/reload a", pytest.fail) == read_command(["~/reload", "a"], pytest.fail) == (program, "a")


def test_the_settings_say_why_a_file_is_no_program(tmp_path):
    causes = {
        script(tmp_path, b"#!/bin/sh\n", 0o644): "is not executable; run chmod",
        str(tmp_path): "is a directory",
        "true -s reload": "give each argument as an item",
    }
    for program, cause in causes.items():
        with pytest.raises(Misread, match=cause):
            read_command([program], print)


@pytest.mark.parametrize(
    ("content", "mode", "cause"),
    [
        (b"#!/bin/sh\r\ntrue\r\n", 0o755, "ends with a carriage return"),
        (b"#!/usr/bin/env sh\r\ntrue\r\n", 0o755, "ends with a carriage return"),
        (b"#!/no/such/shell -e\n", 0o755, 'names the interpreter "/no/such/shell", which is missing'),
        (b"#!/usr/bin/env no-such-shell\n", 0o755, 'names the interpreter "no-such-shell", which is missing'),
        (b"\xef\xbb\xbf#!/bin/sh\n", 0o755, "begins with a byte order mark"),
        (b"true\n", 0o755, "names no interpreter"),
        (b"#!/bin/sh\n", 0o644, "is not executable; run chmod +x"),
    ],
)
async def test_a_program_that_cannot_start_names_the_cause(tmp_path, content, mode, cause):
    assert cause in await execute((script(tmp_path, content, mode),))


async def test_a_script_that_starts_has_only_its_exit_code(tmp_path):
    assert await execute((script(tmp_path, b"#!/usr/bin/env sh\nexit 127\n"),)) == "exit code 127"
