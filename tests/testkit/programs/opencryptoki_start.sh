# Runs pkcsslotd in new namespaces, where its fixed paths lead to the files of one token.
# Arguments: the token's directory, the unpacked packages, and the command of their loader.
set -eu
own=$1 packages=$2
shift 2

widen() { # DIRECTORY: make it writable in this namespace only; it keeps its entries
    mkdir -p "$own/outer$1" "$own/inner$1"
    mount --rbind "$1" "$own/outer$1"
    find "$1" -mindepth 1 -maxdepth 1 -type l -exec cp -P -t "$own/inner$1" {} +
    find "$own/outer$1" -mindepth 1 -maxdepth 1 ! -type l -exec ln -s -t "$own/inner$1" {} +
    mount --bind "$own/inner$1" "$1"
}

widen /etc
widen /var/lib
rm -f /etc/passwd /etc/group /etc/opencryptoki /var/lib/opencryptoki
printf '%s\n' root:x:0:0::/:/bin/sh pkcsslotd:x:1:0::/:/bin/sh >/etc/passwd
printf '%s\n' pkcs11:x:0:root,pkcsslotd >/etc/group
mount --bind "$packages/usr/sbin" /usr/sbin
mount -t tmpfs none /run
mkdir -p /etc/opencryptoki /run/opencryptoki /run/lock/opencryptoki/swtok "$own/tokens/swtok/TOK_OBJ"
mount -t tmpfs none /dev/shm
ln -s "$own/tokens" /var/lib/opencryptoki
install -m 640 "$packages/etc/opencryptoki/strength.conf" /etc/opencryptoki
printf '%s\n' 'version opencryptoki-3.23' 'slot 0' '{' 'stdll = libpkcs11_sw.so' 'tokversion = 3.12' '}' \
    >/etc/opencryptoki/opencryptoki.conf
# As root, pkcsslotd would change its groups, which a user namespace forbids. So only it sees our user as number 1.
unshare --map-user=1 --map-group=0 setpriv --pdeathsig KILL "$@" /usr/sbin/pkcsslotd -f &
until [ -e /run/opencryptoki/pkcsslotd.pid ]; do
    kill -0 $!
    sleep 0.02
done
sed -i s/:1:/:0:/ /etc/passwd
touch "$own/ready"
wait
