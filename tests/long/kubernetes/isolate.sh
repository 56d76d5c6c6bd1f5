#!/bin/bash
# Runs a command where it can start a kubelet without changing the host: in private
# network, mount, PID, IPC, UTS and cgroup namespaces. All processes exit with it.
set -euo pipefail

if [ $$ != 1 ]; then
    # Create one cgroup in each hierarchy. It becomes the root of the cgroup namespace.
    groups=()
    trap 'for group in "${groups[@]}"; do find "$group" -type d -delete; done' EXIT
    while IFS=: read -r _ controllers path; do
        if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
            # In cgroup v2, a group with processes cannot pass on its controllers.
            parent=/sys/fs/cgroup$(dirname "$path")
        elif [ -n "$controllers" ]; then
            parent=/sys/fs/cgroup/${controllers#name=}$path
        else
            continue
        fi
        group=$parent/kvd-test-$$
        mkdir "$group"
        groups+=("$group")
        case ,$controllers, in
            *,cpuset,*) cp "$parent"/cpuset.{cpus,mems} "$group" ;;
            # By default, the whole node would get the CPU time of a single process.
            *,cpu,*) echo 4096 > "$group/cpu.shares" ;;
        esac
    done < /proc/self/cgroup
    (
        for group in "${groups[@]}"; do echo $BASHPID > "$group/cgroup.procs"; done
        exec unshare --net --mount --pid --ipc --uts --cgroup --fork --kill-child \
            --mount-proc bash "$0" "$@"
    )
    exit
fi

is_v2=$(find /sys/fs/cgroup -maxdepth 1 -name cgroup.controllers)
umount --recursive /sys/fs/cgroup
mount -t sysfs none /sys
if [ -n "$is_v2" ]; then
    mount -t cgroup2 none /sys/fs/cgroup
    mkdir /sys/fs/cgroup/tests
    echo 1 > /sys/fs/cgroup/tests/cgroup.procs
else
    mount -t tmpfs none /sys/fs/cgroup
    for controllers in $(cut -d: -f2 /proc/self/cgroup); do
        mount --mkdir -t cgroup -o "$controllers" none "/sys/fs/cgroup/${controllers#name=}"
    done
fi

for directory in /run /var/lib /var/log; do mount -t tmpfs -o mode=755 none $directory; done
mkdir /run/{up,work,home,sysctl}
mount -t overlay none /etc -o lowerdir=/etc,upperdir=/run/up,workdir=/run/work
rm -rf /etc/{kubernetes,cni,resolv.conf}

# The kubelet sets these sysctls, which no namespace covers. Give it plain files instead.
for sysctl in /proc/sys/{vm/{overcommit_memory,panic_on_oom},kernel/{panic*,keys/root_max*}}; do
    cat "$sysctl" > "/run/sysctl/${sysctl##*/}"
    mount --bind "/run/sysctl/${sysctl##*/}" "$sysctl"
done

hostname node
ip link set lo up
ip link add br0 up type bridge
ip addr add 10.9.0.1/24 dev br0
ip route add default dev br0
echo nameserver 10.9.0.1 > /etc/resolv.conf

# This shell remains process 1, so that it reaps the containers' orphaned processes.
TEST_ISOLATED=1 "$@"
exit
