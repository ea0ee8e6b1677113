"""Keys of Consul's agent configuration that caserver ignores or refuses, so that most Consul files work unchanged.

A key may be ignored only if that is harmless. Keys that protect something, such as the request filters of
``http_config``, are implemented or refused. Limits that ours replace are ignored with a warning of their own.
"""

from __future__ import annotations

# Table -> limits that Consul sets for clients of the HTTP API.
UNENFORCED = {
    "http_config": frozenset(
        {"idle_timeout", "max_header_bytes", "read_header_timeout", "read_timeout", "write_timeout"}
    ),
    "limits": frozenset({"https_handshake_timeout", "request_limits"}),
}

# Dotted table ("" is the top level) -> keys. Any value is accepted.
IGNORED: dict[str, frozenset[str]] = {
    # token_dirs limits the files of a login to Vault. Here connect.file_dir does, and without it no file is read.
    "": frozenset(
        """
        acl_enable_key_list_policy advertise_addr_ipv4 advertise_addr_ipv6 advertise_addr_wan advertise_addr_wan_ipv4
        advertise_addr_wan_ipv6 advertise_reconnect_timeout alt_domain auto_config auto_encrypt auto_reload_config
        autopilot bootstrap cache check check_output_max_size check_update_interval checks cloud config_entries
        default_query_time disable_anonymous_signature disable_coordinates disable_host_node_id
        disable_http_unprintable_char_filter disable_keyring_file disable_kv_key_validation disable_remote_exec
        disable_update_check discard_check_output discovery_max_stale dns_config domain enable_agent_tls_for_checks
        enable_central_service_config enable_debug enable_local_script_checks enable_script_checks enable_syslog
        enable_xds_load_balancing encrypt encrypt_verify_incoming encrypt_verify_outgoing experiments feature_gates
        federation_state_anti_entropy_sync_interval gossip_lan gossip_wan leave_on_terminate license_path locality
        log_file log_rotate_bytes log_rotate_duration log_rotate_max_files max_query_time node_id node_meta
        non_voting_server partition peering pid_file primary_datacenter primary_gateways primary_gateways_interval
        protocol raft_boltdb raft_logstore raft_prevote_disabled raft_protocol raft_snapshot_interval
        raft_snapshot_threshold raft_trailing_logs read_replica reconnect_timeout reconnect_timeout_wan recursors
        rejoin_after_leave reporting retry_interval retry_interval_wan retry_max retry_max_wan rpc segment segments
        serf_lan serf_lan_allowed_cidrs serf_wan serf_wan_allowed_cidrs server server_name server_rejoin_age_max service
        services session_ttl_min skip_leave_on_interrupt snapshot_agent syslog_facility tagged_addresses telemetry
        token_dirs translate_wan_addrs ui ui_content_path ui_dir use_streaming_backend verify_incoming_rpc
        verify_outgoing verify_server_hostname watches xds
        """.split()  # noqa: SIM905 - a hundred quoted words hide the typing mistake that a plain list shows
    ),
    "addresses": frozenset({"dns", "grpc", "grpc_tls"}),
    "acl": frozenset(
        {
            "disabled_ttl",
            "enable_key_list_policy",
            "enable_token_persistence",
            "enable_token_replication",
            "msp_disable_bootstrap",
            "policy_ttl",
            "role_ttl",
            "token_ttl",
        }
    ),
    # Ignoring a default token can only deny requests, never allow them.
    "acl.tokens": frozenset(
        {
            "agent_master",
            "agent_recovery",
            "config_file_registration",
            "config_file_service_registration",
            "default",
            "dns",
            "managed_service_provider",
            "replication",
        }
    ),
    "audit": frozenset({"enabled", "rpc_enabled", "sink"}),  # of Consul Enterprise
    "connect": frozenset({"enable_mesh_gateway_wan_federation", "enable_serverless_plugin"}),
    "tls": frozenset({"grpc", "internal_rpc"}),
    "tls.defaults": frozenset({"verify_outgoing", "verify_server_hostname"}),
    "tls.https": frozenset({"verify_outgoing", "verify_server_hostname"}),
    "ports": frozenset(
        {
            "dns",
            "expose_max_port",
            "expose_min_port",
            "grpc",
            "grpc_tls",
            "proxy_max_port",
            "proxy_min_port",
            "serf_lan",
            "serf_wan",
            "sidecar_max_port",
            "sidecar_min_port",
        }
    ),
    "performance": frozenset(
        {"enable_xds_load_balancing", "grpc_keepalive_interval", "grpc_keepalive_timeout", "leave_drain_time"}
    ),
    "limits": UNENFORCED["limits"]
    | {
        "kv_max_value_size",
        "rpc_client_timeout",
        "rpc_handshake_timeout",
        "rpc_max_burst",
        "rpc_max_conns_per_client",
        "rpc_rate",
        "txn_max_req_len",
    },
    "http_config": UNENFORCED["http_config"] | {"use_cache"},
    "ui_config": frozenset(
        {
            "content_path",
            "dashboard_url_templates",
            "dir",
            "hcp_enabled",
            "metrics_provider",
            "metrics_provider_files",
            "metrics_provider_options_json",
            "metrics_proxy",
        }
    ),
}

# Ways to find other servers. Peer blocks replace them: with peer blocks they are ignored, without they are an error.
JOIN_KEYS = ("retry_join", "start_join", "retry_join_wan", "start_join_wan", "bootstrap_expect")

# Keys of older Consul versions, and of the workload agent -> remedy.
REFUSED: dict[str, str] = {
    "acl_agent_master_token": "remove it: the agent needs no recovery token",
    "acl_agent_token": "write acl { tokens { agent = ... } }",
    "acl_datacenter": "write acl { enabled = true }; there is one datacenter",
    "acl_default_policy": "write acl { default_policy = ... }",
    "acl_down_policy": "write acl { down_policy = ... }",
    "acl_enforce_version_8": "remove it: agent and node permissions are always checked",
    "acl_master_token": "write acl { tokens { initial_management = ... } }",
    "acl_replication_token": "remove it: tokens are always replicated to all servers",
    "acl_token": "give policies to the anonymous token with `caserver tokens update`",
    "acl_ttl": "remove it: every server has a copy of all tokens and policies",
    "enable_acl_replication": "remove it: tokens are always replicated to all servers",
    "workload": "start `caserver workload` with this file: it is not that of a server",
}
