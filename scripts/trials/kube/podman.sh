# In the node: starts a registry, and lets Podman answer to the command `docker`.
set -euo pipefail
mkdir -p /trial/logs
daemon() { setsid "${@:2}" &>>"/trial/logs/$1" </dev/null & }

rm -f /etc/containers/registries.conf.d/*
printf '[[registry]]\nlocation = "registry.example.com"\ninsecure = true\n' >/etc/containers/registries.conf
cat >/etc/containers/containers.conf <<END
[containers]
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=4096:4096"] # no more than the caller has
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
image_default_format = "v2s2"
compression_level = 1
compat_api_enforce_docker_hub = false
END
cat >/usr/local/bin/docker <<'END'
#!/bin/bash
export DOCKER_HOST=unix:///run/podman.sock DOCKER_BUILDKIT=0 BUILDAH_FORMAT=docker
[ "$1" != compose ] || exec docker-compose --ansi never "${@:2}"
exec podman "$@"
END
chmod +x /usr/local/bin/docker

echo '{version: 0.1, storage: {filesystem: {rootdirectory: /var/lib/registry}}, http: {addr: "127.0.0.1:80"}}' >/etc/registry.yml
daemon registry docker-registry serve /etc/registry.yml

# The base images of the Dockerfile: Debian 13 with Python 3.15. The pip of the full one finds the locked files without a network.
podman import -q --change 'ENV PATH=/usr/sbin:/usr/bin' /opt/debian/slim.tar localhost/python:3.15-slim-trixie
with_wheels() { # ARCHIVE TAG
    cp "/opt/debian/$1" /trial/base.tar
    tar -rf /trial/base.tar -C /trial wheels
    podman import -q --change 'ENV PATH=/usr/sbin:/usr/bin' --change 'ENV PIP_NO_INDEX=1' --change 'ENV PIP_FIND_LINKS=/wheels' \
        /trial/base.tar "localhost/python:$2"
    rm /trial/base.tar
}
with_wheels full.tar 3.15-trixie
[ ! -d /trial/former ] || with_wheels former.tar 3.13-slim-trixie # for the Dockerfile of a former release
tar -c -C /usr/bin catatonit | podman import -q --change 'ENTRYPOINT ["/catatonit", "-P"]' - registry.example.com/pause:1
podman push -q registry.example.com/pause:1

daemon podman podman system service --time=0 unix:///run/podman.sock
# Without systemd, nothing else runs the health checks.
daemon health sh -c 'while sleep 3; do podman ps -q --filter health=starting | xargs -rn1 podman healthcheck run; done'
timeout 30 sh -c 'until [ -S /run/podman.sock ]; do sleep 0.2; done'
