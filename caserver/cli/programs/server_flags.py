"""The flags that configure a server."""

from __future__ import annotations

from caserver.cli.frame.flags import Flag, Kind, Takes
from caserver.cli.programs.consul_flags import consul_flags

SOURCES = (
    Flag(
        "config-file",
        "Configuration file (*.hcl or *.json), or a directory of such files. Later files override earlier ones.",
        takes=Takes.VALUES,
        placeholder="path",
        kind=Kind.READ,
    ),
    Flag(
        "config-dir",
        "Directory whose *.hcl and *.json files are read in alphabetical order.",
        takes=Takes.VALUES,
        placeholder="path",
        list_of="config-file",
        kind=Kind.READ,
    ),
    Flag(
        "config-format",
        "Format of the configuration files, hcl or json, whatever their names. Directories are then read completely.",
        placeholder="hcl|json",
        key="config_format",
        kind=Kind.WORD,
    ),
)
_SETTINGS = (
    Flag(
        "advertise",
        "Address of a single server in answers to clients. The default is -bind.",
        key="advertise_addr",
        kind=Kind.ADDRESS,
    ),
    Flag(
        "allow-write-http-from",
        "Network that may send write requests, such as 10.0.0.0/8. The default is any.",
        takes=Takes.VALUES,
        placeholder="network",
        key="http_config.allow_write_http_from",
        kind=Kind.WORD,
    ),
    Flag(
        "bind",
        "Address for the other servers. The default is that of the peer block.",
        key="bind_addr",
        kind=Kind.ADDRESS,
    ),
    Flag("client", "Address of the HTTP API. The default is 127.0.0.1.", key="client_addr", kind=Kind.ADDRESS),
    Flag(
        "data-dir",
        "Directory for the log and snapshots of this server.",
        placeholder="path",
        key="data_dir",
        kind=Kind.WRITE,
    ),
    Flag(
        "datacenter",
        "Name of the datacenter, which is part of every SPIFFE ID. The default is dc1.",
        key="datacenter",
        kind=Kind.WORD,
    ),
    Flag(
        "dev",
        "Start a single server for experiments. It has a CA at once and keeps everything in memory.",
        takes=Takes.NOTHING,
        key="dev",
    ),
    Flag(
        "forward-port",
        "Port for forwarded requests. The default is forward_port of the peer block, otherwise 8303.",
        placeholder="port",
        key="ports.forward",
        kind=Kind.NUMBER,
    ),
    Flag(
        "hcl",
        "Configuration text, such as 'connect { enabled = true }'. It overrides everything else. Do not pass secrets this "
        "way: other users can see them in the process list.",
        takes=Takes.VALUES,
        key="hcl",
        kind=Kind.TEXT,
    ),
    Flag(
        "http-port",
        "Port of the HTTP API. The default is 8500; -1 turns it off.",
        placeholder="port",
        key="ports.http",
        kind=Kind.NUMBER,
    ),
    Flag(
        "https-port",
        "Port of the HTTPS API. The default is 8501 if there is a certificate.",
        placeholder="port",
        key="ports.https",
        kind=Kind.NUMBER,
    ),
    Flag("log-json", "Write the log as JSON.", takes=Takes.NOTHING, key="log_json"),
    Flag(
        "log-level",
        "Log level: trace, debug, info, warn or error. The default is info.",
        key="log_level",
        kind=Kind.WORD,
    ),
    Flag("node", "Name of this server. The default is the host name.", key="node_name", kind=Kind.WORD),
    Flag(
        "rejoin",
        "Join a running cluster with an empty data_dir. A server that has lost its data votes again when it has caught up; a "
        "new one also needs `caserver cluster add`. The setting join_existing does the same, and can stay.",
        takes=Takes.NOTHING,
        key="rejoin",
    ),
    Flag(
        "restore",
        "Start a new cluster from this backup of caserver, or snapshot of Consul. Give every server the same file. It has no effect if data_dir has data.",
        placeholder="path",
        kind=Kind.READ,
    ),
    Flag(
        "server-port",
        "Port for Raft. The default is server_port of the peer block, otherwise 8300.",
        placeholder="port",
        key="ports.server",
        kind=Kind.NUMBER,
    ),
)
_CONSUL = tuple(sorted(consul_flags(), key=lambda flag: flag.name))
SERVER_FLAGS = (
    ("Options (every setting can also be a variable: CASERVER_PORTS_HTTP sets ports.http)", (*SOURCES, *_SETTINGS)),
    ("Flags of Consul", _CONSUL),
)
