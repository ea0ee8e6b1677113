# In the node: builds substitutes for the public images of nginx and Traefik, and lets the node's registry serve them.
set -euo pipefail
mkdir -p /etc/containerd/hosts/docker.io
printf 'server = "http://127.0.0.1"\n[host."http://127.0.0.1"]\n' >/etc/containerd/hosts/docker.io/hosts.toml

programs=(/usr/sbin/nginx /usr/bin/curl)
mkdir /trial/nginx
tar -xf /opt/debian/slim.tar -C /trial/nginx
ldd "${programs[@]}" | grep -o '/lib[^ ]*' | sort -u | sed 's|^|/usr|' |
    xargs cp --parents --dereference --remove-destination -t /trial/nginx "${programs[@]}"
tar -c -C /trial/nginx . | podman import -q --change 'ENV PATH=/usr/sbin:/usr/bin' --change 'STOPSIGNAL SIGQUIT' \
    - registry.example.com/library/nginx:stable
rm -r /trial/nginx
(cd / && tar -ch lib*/ld-linux* -C /opt/programs/bin traefik) |
    podman import -q --change 'ENTRYPOINT ["/traefik"]' - registry.example.com/library/traefik:v3
for image in nginx:stable traefik:v3; do
    podman push -q "registry.example.com/library/$image"
done
