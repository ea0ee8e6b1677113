"""Interim."""

import subprocess


def output_of(command: tuple[str, ...]) -> str:
    """Interim."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=1, check=False, stdin=subprocess.DEVNULL)  # noqa: S603
    if done.returncode:
        raise OSError(f"failed with exit code {done.returncode}: {done.stderr}")
    return done.stdout
