# A sidecar. The service "shop" connects to port 8446; the application reaches "web" at 127.0.0.1:9000.
# Replace TRUST_DOMAIN by yours, which `caserver roots` shows, and dc1 by your datacenter.
# With partners, use the secret ALL in place of ROOTCA, and add their IDs. Keep exact: a suffix also fits their services.
node: {id: orders, cluster: orders}  # Envoy requires both; any name will do
static_resources:
  listeners:
  - address: {socket_address: {address: 0.0.0.0, port_value: 8446}}
    filter_chains:
    - transport_socket:
        name: tls
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
          require_client_certificate: true
          disable_stateless_session_resumption: true  # a session ticket could admit a revoked client
          common_tls_context:
            tls_certificate_sds_secret_configs:
            - name: default  # the service of the user that runs Envoy
              sds_config: &agent
                resource_api_version: V3
                api_config_source:
                  api_type: GRPC
                  transport_api_version: V3
                  grpc_services: [{envoy_grpc: {cluster_name: caserver}}]
            combined_validation_context:
              validation_context_sds_secret_config: {name: ROOTCA, sds_config: *agent}
              default_validation_context:
                match_typed_subject_alt_names:  # without this, every service of the mesh may connect
                - {san_type: URI, matcher: {exact: "spiffe://TRUST_DOMAIN/ns/default/dc/dc1/svc/shop"}}
      filters:
      - name: tcp
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
          stat_prefix: inbound
          cluster: application
  - address: {socket_address: {address: 127.0.0.1, port_value: 9000}}
    filter_chains:
    - filters:
      - name: tcp
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
          stat_prefix: outbound
          cluster: web
  clusters:
  - name: application
    load_assignment:
      cluster_name: application
      endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: 8080}}}}]}]
  - name: web
    type: STRICT_DNS
    load_assignment:
      cluster_name: web
      endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: web.internal, port_value: 8443}}}}]}]
    transport_socket:
      name: tls
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
        common_tls_context:
          tls_certificate_sds_secret_configs: [{name: default, sds_config: *agent}]
          combined_validation_context:
            validation_context_sds_secret_config: {name: ROOTCA, sds_config: *agent}
            default_validation_context:
              match_typed_subject_alt_names:
              - {san_type: URI, matcher: {exact: "spiffe://TRUST_DOMAIN/ns/default/dc/dc1/svc/web"}}
  - name: caserver  # the workload agent
    load_assignment:
      cluster_name: caserver
      endpoints: [{lb_endpoints: [{endpoint: {address: {pipe: {path: /run/caserver/workload.sock}}}}]}]
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        explicit_http_config: {http2_protocol_options: {}}  # gRPC needs HTTP/2
