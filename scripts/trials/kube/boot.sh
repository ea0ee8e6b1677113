# boot.sh WORK DEBIAN PROGRAMS: the first process of a node, in new namespaces. It ends with its standard input.
set -euo pipefail
[ $$ = 1 ] # the mounts below must never reach the machine
work=$1 debian=$2 programs=$3 scripts=$(dirname "$(realpath "$0")")

cd "$work"
mkdir root upper overlay
mount -t overlay -o "lowerdir=$debian/root,upperdir=upper,workdir=overlay" overlay root
share() { mkdir -p "$1" "root$2" && mount --bind "${@:3}" "$1" "root$2"; }
share "$work/trial" /trial
for each in containerd containers kubelet; do # their overlays cannot lie on another one
    share "$work/$each" "/var/lib/$each"
done
share "$scripts" /opt/scripts -o ro
share "$debian" /opt/debian -o ro
share "$programs" /opt/programs -o ro

cd root
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
for each in run dev; do mount -t tmpfs -o mode=755 tmpfs $each; done
for each in null zero full random urandom tty; do touch dev/$each && mount --bind /dev/$each dev/$each; done
mkdir dev/{pts,shm}
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx /proc/self/fd dev/
for each in stdin:fd/0 stdout:fd/1 stderr:fd/2 kmsg:null; do ln -s "${each#*:}" "dev/${each%:*}"; done

if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    mount -t cgroup2 cgroup2 sys/fs/cgroup
else
    mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
    while IFS=: read -r _ name _; do
        [ -n "$name" ] || continue
        directory=${name#name=}
        mkdir "sys/fs/cgroup/$directory"
        mount -t cgroup -o "${name/name=/none,name=}" cgroup "sys/fs/cgroup/$directory"
        if [[ $name == *,* ]]; then
            for each in ${name//,/ }; do ln -s "$directory" "sys/fs/cgroup/$each"; done
        fi
    done </proc/self/cgroup
fi

# Only the sysctls of the node's own network are writable.
mount --bind proc/sys proc/sys
mount --bind proc/sys/net proc/sys/net
mount -o remount,bind,ro proc/sys
# A kubelet insists on these values, which count for the whole machine. It reads them from private files.
for each in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p run)
    echo "${each#*=}" >"$file"
    mount --bind "$file" "proc/sys/${each%=*}"
done

mkdir former
pivot_root . former
export PATH=/usr/sbin:/usr/bin
hash -r
umount --lazy /former
mount --make-rshared /

# No interface leads out. The registry of the guides is the node itself.
hostname node
printf '127.0.0.1 localhost registry.example.com\n10.17.0.1 node\n' >/etc/hosts
echo 'nameserver 10.17.0.1' >/etc/resolv.conf
ip link set lo up
ip link add node0 up type bridge
ip address add 10.17.0.1/24 dev node0
echo up
exec env -i /usr/bin/catatonit -- /usr/bin/cat
