#!/bin/sh
# The command `weavemesh` for a host that runs only containers: docs/guides/container-hosts.md.
#
# It runs each command in a new container. That container cannot start or stop the agent's container, so it asks this
# script through two pipes (weavemesh/linux/container_host.py).
set -eu
image=localhost/weavemesh:current
root=/var/lib/weavemesh-image
units=/etc/systemd/system
quadlet=/etc/containers/systemd/weavemesh.container

fail() { echo "weavemesh: $*" >&2; exit 1; }
has_service() { [ "$(systemctl show --value -p LoadState weavemesh 2>/dev/null)" = loaded ]; }

# Unpacks the image for weavemesh-flatcar.service, and for the boot guard, which runs before any engine.
unpack() {
    [ "$(cat $root/id 2>/dev/null)" != "$id" ] || return 0
    rm -rf --one-file-system $root.new $root.old && mkdir $root.new && container=$($engine create "$id") || return
    $engine export -o $root.new/tar "$container" && tar -xf $root.new/tar -C $root.new && rm $root.new/tar
    status=$?
    $engine rm "$container" >/dev/null
    if [ $status != 0 ]; then rm -rf $root.new; return $status; fi
    echo "$id" >$root.new/id && sync -f $root.new || return
    # A power cut must leave one whole image, because the next boot needs its loader. Older versions of mv lack --exchange.
    if ! mv --exchange -T $root.new $root 2>/dev/null; then
        if [ -e $root ]; then mv -T $root $root.old || return; fi
        mv -T $root.new $root || return
    fi
    sync -f $root && rm -rf --one-file-system $root.new $root.old
}

# systemd takes both a link to /dev/null and an empty file for a mask.
is_masked() {
    for place in $units /run/systemd/system; do
        if [ -e "$place/$1" ] && [ ! -s "$place/$1" ]; then return 0; fi
    done
    return 1
}

# Installs the boot guard's systemd files from the unpacked image, or removes them if its unit is masked.
install_guard() {
    loader=$root/usr/local/bin/weavemesh-guard
    is_wanted=
    if ! is_masked weavemesh-guard.service; then is_wanted=yes; fi
    # SELinux lets systemd run nothing that is labelled as a file of /var/lib.
    if [ -n "$is_wanted" ] && selinuxenabled 2>/dev/null; then chcon -t bin_t $loader; fi
    for name in weavemesh-guard-shutdown.service nftables.service.d/weavemesh-guard.conf weavemesh-guard.service; do
        if is_masked $name; then continue; fi
        if [ -z "$is_wanted" ]; then
            rm -f $units/$name $units/weavemesh.service.wants/$name || return
            continue
        fi
        text=$(echo "# \`weavemesh up\` overwrites this file. Put your changes into a drop-in." &&
            sed "s|/opt/weavemesh/bin/weavemesh-guard|$loader|g" $root/usr/local/lib/*/*/weavemesh/share/${name##*/}) || return
        [ "$text" != "$(cat $units/$name 2>/dev/null)" ] || continue
        printf '%s\n' "$text" | install -D -m 644 /dev/stdin $units/$name.new &&
            sync $units/$name.new && mv $units/$name.new $units/$name || return
    done
    # Both commands make systemd read the files.
    if [ -n "$is_wanted" ]; then systemctl --quiet enable weavemesh-guard; else systemctl daemon-reload; fi && sync -f $units
}

# The agent must start even if this fails, as with a read-only /etc. It reports a guard that has not run.
prepare_guard() {
    install_guard
    # `weavemesh uninstall` deletes the loader's record, but cannot stop its unit, which must then run again.
    [ -e /run/weavemesh/boot-guard ] || systemctl stop weavemesh-guard 2>/dev/null
}

start_service() {
    # Only weavemesh-flatcar.service has this root directory.
    if [ "$(systemctl show --value -p RootDirectory weavemesh)" = $root ]; then
        unpack || return
        prepare_guard
    elif [ -e $quadlet ]; then
        unpack && prepare_guard
    fi
    systemctl start --no-block weavemesh
}

# Answers one request. Its output and exit status go to the command.
serve() {
    case $1 in
    start) if has_service; then start_service; else $engine start weavemesh; fi ;;
    stop) if has_service; then systemctl stop weavemesh; else $engine stop weavemesh; fi ;;
    pid) $engine inspect --type=container -f '{{.State.Pid}}' -- "$2" ;;
    inspect) $engine container inspect -- "$2" 2>/dev/null ;;
    *) echo "this script does not know the request $1; install that of the image's release"; return 1 ;;
    esac
}

[ "$(id -u)" = 0 ] || fail "on this host, only root can run this command; try: sudo weavemesh …"
# Fedora CoreOS has both engines. Docker comes first only if it runs, because a call of docker starts its daemon.
engines="podman docker" id= errors=
if [ -e $quadlet ]; then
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
