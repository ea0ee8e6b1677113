"""Flags of ``consul agent`` that caserver accepts so that start scripts keep working."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from caserver.cli.frame.flags import Flag, Kind, Takes

# FLAG, or FLAG=KEY if the key of the configuration is not the flag with underscores.
_NAMES: Mapping[Takes, str] = {
    Takes.VALUE: """
        advertise-wan=advertise_addr_wan alt-domain bootstrap-expect check_output_max_size default-query-time
        dns-port=ports.dns domain encrypt grpc-port=ports.grpc log-file log-rotate-bytes log-rotate-duration
        log-rotate-max-files max-query-time node-id pid-file protocol raft-protocol retry-interval retry-interval-wan
        retry-max retry-max-wan segment serf-lan-bind=serf_lan serf-lan-port=ports.serf_lan serf-wan-bind=serf_wan
        serf-wan-port=ports.serf_wan ui-content-path ui-dir
    """,
    Takes.VALUES: """
        join=start_join join-wan=start_join_wan node-meta primary-gateway=primary_gateways recursor=recursors retry-join
        retry-join-wan serf-lan-allowed-cidrs serf-wan-allowed-cidrs
    """,
    Takes.NOTHING: """
        bootstrap disable-host-node-id disable-keyring-file enable-local-script-checks enable-script-checks
        non-voting-server server syslog=enable_syslog ui
    """,
}
_JOINS = {"bootstrap-expect", "join", "join-wan", "retry-join", "retry-join-wan"}


def consul_flags() -> Iterator[Flag]:
    """Return the flags; each sets the key that Consul sets, so that the configuration can ignore or refuse it."""
    for takes, names in _NAMES.items():
        for text in names.split():
            name, _, key = text.partition("=")
            help_text = (
                "Ignored if there are peer blocks, which replace it; otherwise refused."
                if name in _JOINS
                else "Ignored."
            )
            yield Flag(name, help_text, takes, key=key or name.replace("-", "_"), kind=Kind.TEXT)
