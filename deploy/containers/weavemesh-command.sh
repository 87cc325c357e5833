#!/bin/sh
# The command `weavemesh` for a host that runs only containers: docs/guides/container-hosts.md.
#
# It runs each command in a new container. That container cannot start or stop the agent's container, so it asks this
# script through two pipes (weavemesh/linux/container_host.py).
set -eu
image=localhost/weavemesh:current

fail() { echo "weavemesh: $*" >&2; exit 1; }
has_service() { [ "$(systemctl show --value -p LoadState weavemesh 2>/dev/null)" = loaded ]; }

# Gives weavemesh-flatcar.service the files of the image. No other service has this root folder.
unpack() {
    root=/var/lib/weavemesh-image
    [ "$(systemctl show --value -p RootDirectory weavemesh)" = $root ] || return 0
    [ "$(cat $root/id 2>/dev/null)" != "$id" ] || return 0
    rm -rf $root.new && mkdir $root.new && container=$($engine create "$id") || return
    $engine export -o $root.new/tar "$container" && tar -xf $root.new/tar -C $root.new && rm $root.new/tar
    status=$?
    $engine rm "$container" >/dev/null
    if [ $status != 0 ]; then rm -rf $root.new; return $status; fi
    echo "$id" >$root.new/id && sync -f $root.new && rm -rf --one-file-system $root && mv $root.new $root
}

# Answers one request. Its output and exit status go to the command.
serve() {
    case $1 in
    start) if has_service; then unpack && systemctl start --no-block weavemesh; else $engine start weavemesh; fi ;;
    stop) if has_service; then systemctl stop weavemesh; else $engine stop weavemesh; fi ;;
    pid) $engine inspect --type=container -f '{{.State.Pid}}' -- "$2" ;;
    *) echo "this script does not know the request $1; install that of the image's release"; return 1 ;;
    esac
}

[ "$(id -u)" = 0 ] || fail "on this host, only root can run this command; try: sudo weavemesh …"
# Fedora CoreOS has both engines. Docker comes first only if it runs, because a call of docker starts its daemon.
engines="podman docker" id= errors=
if [ -e /etc/containers/systemd/weavemesh.container ]; then
    engines=podman
elif [ -e /run/docker.pid ]; then
    engines="docker podman"
fi
for engine in $engines; do
    command -v $engine >/dev/null || continue
    id=$($engine image inspect -f '{{.Id}}' $image 2>&1) && break
    errors="$errors$engine: $(echo "$id" | tail -n 1); " id=
done
[ -n "$id" ] || fail "${errors}this command needs $(echo "$engines" | sed 's/ / or /') with the image $image:" \
    "see docs/guides/container-hosts.md"

(umask 077; mkdir -p /etc/weavemesh /var/lib/weavemesh /var/lib/cni)
if [ "${1-} ${2-}" = "cni install" ]; then mkdir -p /opt/cni/bin /etc/cni/net.d; fi
options=
for folder in /opt/cni/bin /etc/cni/net.d; do
    if [ -d $folder ]; then options="$options -v $folder:$folder"; fi
done
# With -i, the container takes all of the input, also that of a script which calls this one.
if [ -t 0 ] && [ -t 1 ]; then options="$options -it"; fi
for word; do
    case $word in - | /dev/stdin | stdio) options="$options -i" ;; esac
    case $word in --init | create) (umask 077; mkdir -p /var/lib/weavemesh-admin) ;; esac
done
if [ -d /var/lib/weavemesh-admin ]; then options="$options -v /var/lib/weavemesh-admin:/var/lib/weavemesh-admin"; fi

pipes=$(mktemp -d /run/weavemesh-command.XXXXXX)
mkfifo "$pipes/request" "$pipes/answer"
# This answers until the engine's program ends, which closes descriptor 9.
(
    trap '' HUP PIPE TERM
    set +e
    while read -r request argument; do
        output=$(serve "$request" "$argument" 2>&1 </dev/null)
        printf '%s\n%s\0' $? "$output" 1<>"$pipes/answer"
    done <"$pipes/request"
    rm -r "$pipes"
    # The container outlives that program if nobody reads its output any more.
    $engine rm --force "${pipes##*/}"
) >/dev/null 2>&1 &
exec 9>"$pipes/request"

# There is no log, because the output may be a secret. DAC_OVERRIDE is for files in the folders of other users, and
# SETGID for tcpdump. compose.yaml explains the other rights.
# shellcheck disable=SC2086
exec $engine run --rm --name "${pipes##*/}" --pull never --log-driver none $options \
    --network host --pid host --read-only \
    --cap-drop ALL --cap-add NET_ADMIN --cap-add NET_RAW --cap-add SYS_ADMIN --cap-add SYS_PTRACE \
    --cap-add DAC_OVERRIDE --cap-add SETGID \
    --security-opt no-new-privileges --security-opt label=disable --security-opt apparmor=unconfined \
    -v /etc/weavemesh:/etc/weavemesh -v /var/lib/weavemesh:/var/lib/weavemesh -v /var/lib/cni:/var/lib/cni \
    -v /run:/run:rslave -v /proc/sys/net:/host/proc/sys/net -v /tmp:/tmp -v "$PWD:/folder" -w /folder \
    -e WEAVEMESH_PROC_SYS=/host/proc/sys -e WEAVEMESH_HOST_PIPES="$pipes" $image "$@"
