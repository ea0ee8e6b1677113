# The policy of Prometheus' token. It reads metrics and /v1/agent/self, gets no certificate and changes nothing.
agent_prefix "" {
  policy = "read"
}
