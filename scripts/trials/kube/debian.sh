# debian.sh DIRECTORY MIRROR: writes the file system of the node, and substitutes for the base images of the Dockerfile.
set -euo pipefail
umask 022
root=$1/root
mkdir -p "$root"
debootstrap --variant=minbase trixie "$root" "$2"
printf '#!/bin/sh\nexit 101\n' >"$root/usr/sbin/policy-rc.d" # packages start no services
chmod +x "$root/usr/sbin/policy-rc.d"
echo force-unsafe-io >"$root/etc/dpkg/dpkg.cfg.d/fast"
cp /etc/hosts "$root/etc/hosts"
apt-config dump | grep -E '^Acquire::https?::Proxy' >"$root/etc/apt/apt.conf.d/proxy" || true
add() { DEBIAN_FRONTEND=noninteractive chroot "$root" apt-get install -qy --no-install-recommends "$@"; }

save() { tar -cf "$1" --exclude=./var/{cache,lib}/apt --exclude=./usr/share/{doc,locale,man} -C "$root" .; }

python() { rm -rf "$root/opt/python" && micromamba create -q -y -p "$root/opt/python" --relocate-prefix=/opt/python -c conda-forge "python=$1"; }

ln -s /opt/python/bin/python{,3} "$root/usr/bin/"
python 3.13
save "$1/former.tar"
python 3.15
save "$1/slim.tar"
add gcc libc6-dev
save "$1/full.tar"

add podman netavark aardvark-dns catatonit containerd runc containernetworking-plugins docker-registry \
    iptables nftables iproute2 procps jq curl openssl nginx
chroot "$root" apt-get clean
