#!/bin/sh
# Installs or upgrades weavemesh from the folder of a release. `sh install.sh --help` tells how.
#
# It changes nothing before it has verified the files. Only the last line runs anything, so a download of this script
# that is cut off does nothing.

usage() {
    cat <<END
usage: sh install.sh [ADDRESS] [OPTION...]

Installs or upgrades weavemesh. ADDRESS is the directory of a release: https://..., http://... or a path.
Its default is the URL for which this release was made: ${RELEASE_URL:-none}
With apt, it adds the repository and installs the package. Elsewhere, it installs the wheel in /opt/weavemesh.

  --key FINGERPRINT  accept only a release that this key has signed
                     (default: the key of the last installation; at first, the key in the directory)
  --unsigned         accept a release that has no signature
  --downgrade        install the release also if a newer version is installed
  --python PROGRAM   install the wheel with this Python, also on a host with apt

These come last. They also start weavemesh, now and at each boot. What follows them is for \`weavemesh up\`.
  --init             create a new mesh
  --invitation TEXT  join a mesh, with the text from \`weavemesh invite\` (or set WEAVEMESH_INVITATION)
END
}

say() { printf 'install.sh: %s\n' "$*"; }
fail() { say "$*" >&2; exit 1; }
wrong_usage() { say "$*; see \`sh install.sh --help\`" >&2; exit 2; }
has() { command -v "$1" >/dev/null 2>&1; }

read_arguments() {
    address='' pinned='' unsigned='' downgrade='' python='' for_up=0
    while [ $# -gt 0 ]; do
        case $1 in
        -h | --help) usage && exit ;;
        --key=* | --python=*) option=$1 && shift && set -- "${option%%=*}" "${option#*=}" "$@" && continue ;;
        --key | --python)
            [ -n "${2:-}" ] || wrong_usage "$1 needs a value"
            if [ "$1" = --python ]; then python=$2; else read_fingerprint "$2"; fi
            shift
            ;;
        --init | --invitation=?*) for_up=$# && break ;;
        --invitation) if [ -n "${2:-}" ]; then for_up=$# && break; else wrong_usage "$1 needs a value"; fi ;;
        --unsigned) unsigned=yes ;;
        --downgrade) downgrade=yes ;;
        -*) wrong_usage "there is no option $1" ;;
        *) if [ -z "$address" ]; then address=$1; else wrong_usage "give only one address"; fi ;;
        esac
        shift
    done
    [ -z "$pinned" ] || [ -z "$unsigned" ] || wrong_usage "give either --key or --unsigned"
    address=${address:-$RELEASE_URL}
    address=${address%/install.sh}
    case $address in
    '') wrong_usage "this release was made without a URL, so give the address of its directory" ;;
    *://*@* | *://*[?#]*) wrong_usage "the address must have no user, password or query, because all users can read it" ;;
    http://?* | https://?*) address=${address%/} ;;
    *) address=$(CDPATH='' cd -- "${address#file://}" 2>/dev/null && pwd) ||
        wrong_usage "the address is not a directory on this host, and does not begin with https:// or http://" ;;
    esac
    case $address in *[[:cntrl:]]*) wrong_usage "the address has a control character" ;; esac
}

read_fingerprint() {
    pinned=$(printf %s "${1#0x}" | tr -d ' ' | tr a-f A-F)
    printf '%s\n' "$pinned" | grep -Eqx '[0-9A-F]{40}|[0-9A-F]{64}' ||
        wrong_usage "--key needs the whole fingerprint: 40 hexadecimal digits"
}

# An installation is upgraded in the way in which it was made.
choose_way() {
    way=wheel
    case $(package_state weavemesh) in
    '' | not-installed | config-files)
        if [ -z "$python" ] && [ ! -e $PREFIX/pyvenv.cfg ] && has apt-get && has dpkg; then way=package; fi
        ;;
    *)
        [ -z "$python" ] || fail "the Debian package is installed; leave out --python, or run \`apt-get remove weavemesh\`"
        way=package
        ;;
    esac
}

package_state() { dpkg-query --show --showformat '${db:Status-Status}' "$1" 2>/dev/null || true; }

# Download

# download NAME: copies a file of the release into the working directory. The reason of a failure is in the file `error`.
download() {
    url=$address/$(printf %s "$1" | sed 's/+/%2b/g')
    if [ -d "$address" ]; then
        cp "$address/$1" "$1"
    elif has curl; then
        curl -fsSL --retry 2 --connect-timeout 30 --speed-time 60 -o "$1" "$url"
    elif has wget; then
        wget -t 3 -T 60 -O "$1" "$url"
    elif [ -x /usr/lib/apt/apt-helper ]; then
        /usr/lib/apt/apt-helper -qq -o APT::Sandbox::User=root download-file "$url" "$work/$1"
    else
        fail "nothing here can download; install curl, or copy the directory to this host and give its path"
    fi >error 2>&1
}

fail_download() {
    grep . error | tail -n 3 >&2
    case $address in https:*) [ -e /etc/ssl/certs/ca-certificates.crt ] || set -- "$1" "install ca-certificates, $2" ;; esac
    fail "cannot get $address/$1; $2"
}

# fetch PATTERN: downloads the file that matches this in SHA256SUMS, and verifies it. Sets `file` to its name.
fetch() {
    line=$(sed 's| [ *]\(\./\)\{0,1\}|  |' SHA256SUMS | grep -Ex "[0-9a-f]{64}  $1" | tail -n 1)
    [ -n "$line" ] || fail "the release has no file $1; ${2:-$COPY_AGAIN}"
    file=${line#*  }
    download "$file" || fail_download "$file" "the directory is not complete, or the server has failed; $COPY_AGAIN"
    [ "$(sha256sum "$file")" = "$line" ] ||
        fail "$file does not have its checksum: it is damaged, of another release, or was changed; $COPY_AGAIN"
}

# Verify

# Sets `signer` to the fingerprint of the key that has signed SHA256SUMS, or to nothing.
verify_checksums() {
    signer='' known=$(cat $KEY_RECORD 2>/dev/null || true)
    download SHA256SUMS || fail_download SHA256SUMS "check the address, and that the whole directory is there"
    if ! download SHA256SUMS.asc; then
        download UNSIGNED || fail "the directory has neither SHA256SUMS.asc nor UNSIGNED, so it is not complete; $COPY_AGAIN"
        [ -z "$pinned" ] || fail "the release is unsigned, but --key asks for a signature; ask its publisher"
        [ -z "$known" ] || fail "the release is unsigned, but the key $known has signed the last one." \
            "If its publisher confirms that, delete $KEY_RECORD and add --unsigned"
        [ -n "$unsigned" ] || fail "the release is unsigned, so nothing shows who made it; if you trust it, add --unsigned"
        return
    fi
    has gpgv || has sqv || fail "nothing here can verify the signature; install gpgv (in gnupg2) or sqv"
    download weavemesh.asc || fail_download weavemesh.asc "the directory is not complete; $COPY_AGAIN"
    tr -d '\r' <weavemesh.asc | sed '1,/^$/d; /^[=-]/,$d' | base64 -d >key.gpg 2>/dev/null || true
    signer=$(find_signer)
    [ -n "$signer" ] || fail "the signature of SHA256SUMS is not valid: a file is damaged or was changed," \
        "the key has expired, or this host's clock is wrong; check \`date\`, and $COPY_AGAIN"
    if [ -n "$pinned" ]; then
        [ "$signer" = "$pinned" ] || fail "the key $signer has signed the release, not $pinned; check the address and --key"
    elif [ -n "$known" ]; then
        [ "$signer" = "$known" ] || fail "the key has changed: $signer has signed the release, but $known the last one." \
            "If its publisher confirms the new key, add --key with it"
    else
        say "trusting the key $signer from now on; compare it with the one that the publisher names"
    fi
}

# apt brings one of these programs: sqv since Debian 13, and gpgv before.
find_signer() {
    if has gpgv; then
        gpgv --homedir . --keyring ./key.gpg --status-fd 1 SHA256SUMS.asc SHA256SUMS >status 2>/dev/null &&
            grep -q '^\[GNUPG:\] GOODSIG ' status && sed -n 's/^\[GNUPG:\] VALIDSIG .* //p' status
    else
        sqv --keyring key.gpg --signature-file SHA256SUMS.asc SHA256SUMS 2>/dev/null
    fi | head -n 1
}

refuse_downgrade() {
    [ -n "$downgrade" ] || fail "weavemesh $before is installed, which is newer than $version; to go back, add --downgrade"
}

# The Debian package

apt_get() {
    LC_ALL=C DEBIAN_FRONTEND=noninteractive WEAVEMESH_NO_ADVICE=yes \
        apt-get -q -o DPkg::Lock::Timeout=600 -o DPkg::Use-Pty=no "$@"
}

# apt waits only for the lock of dpkg. Its daily job may have that of the lists, above all at the first boot.
apt_update() {
    tries=0
    until apt_get update "$@" 2>error; do
        tries=$((tries + 1))
        if [ $tries = 300 ] || ! grep -q 'Could not get lock' error; then cat error >&2; return 1; fi
        [ $tries != 1 ] || say "waiting for another apt"
        sleep 2
    done
    cat error >&2
}

install_package() {
    architecture=$(dpkg --print-architecture)
    fetch apt/Packages
    if [ -n "$signer" ]; then fetch apt/InRelease; else fetch apt/Release; fi
    fetch "apt/weavemesh_[^/]*_$architecture.deb" "install the sdist with pip"
    version=$(dpkg-deb --field "$file" Version)
    case $(package_state weavemesh) in
    '' | not-installed | config-files) ;;
    *) before=$(dpkg-query --show --showformat '${Version}' weavemesh) ;;
    esac
    if dpkg --compare-versions "$before" gt "$version"; then refuse_downgrade; fi

    if [ "$before" != "$version" ] || [ "$(package_state weavemesh)" != installed ]; then
        set -- "$work/$file"
        if [ -z "$before" ]; then
            apt_update || say "some of apt's sources have failed; trying without them"
            if lacks_wireguard; then set -- "$@" wireguard-go; fi
        fi
        apt_get install -y --allow-downgrades --no-remove "$@" ||
            fail "apt cannot install the package, see above. If the system's Python is too old or too new," \
                "name another one with --python"
    fi
    add_repository
}

lacks_wireguard() { ! has wireguard-go && [ ! -d /sys/module/wireguard ] && ! modprobe -n wireguard 2>/dev/null; }

add_repository() {
    sources=/etc/apt/sources.list.d/weavemesh.sources keyring=/etc/apt/keyrings/weavemesh.gpg
    trust="Trusted: yes"
    rm -f $keyring
    if [ -n "$signer" ]; then
        install -D -m 644 key.gpg $keyring
        # With the fingerprint, apt ignores other keys in the file.
        trust="Signed-By: $keyring $signer"
    fi
    uri=$(printf %s "$address/apt" | sed 's|^/|file:/|; s/ /%20/g')
    printf 'Types: deb\nURIs: %s\nSuites: ./\n%s\n' "$uri" "$trust" >$sources
    set -- -o Dir::Etc::SourceList=$sources -o Dir::Etc::SourceParts=- -o APT::Get::List-Cleanup=no
    # apt would keep the list of a newer release at the same address.
    for list in $(apt_get update "$@" --print-uris | cut -d' ' -f2); do rm -f "/var/lib/apt/lists/${list%InRelease}"*; done
    apt_update -q --error-on=any "$@" || {
        rm -f $sources $keyring
        say "apt cannot use the repository, see above, so it was not added; upgrade with this script" >&2
    }
}

# The wheel

pip() { "$environment/bin/python" -m pip --quiet --disable-pip-version-check "$@"; }

# Those for this Python and processor, for glibc and musl. pip chooses among them.
fetch_dependencies() (
    mkdir dependencies
    abi=$("$environment/bin/python" -c 'import sys; print("cp%d%d" % sys.version_info[:2])')
    for name in $(grep -Eo "dependencies/[^/]*-(none-any|(abi3|$abi)-[^/]*_$(uname -m))\.whl$" SHA256SUMS); do
        fetch "$name"
    done
)

# link_for_sudo DIRECTORY SUDOERS...: links the command in DIRECTORY if sudo does not search /usr/local/bin, as on RHEL.
link_for_sudo() {
    link=$1/weavemesh && shift
    secure_path=$(grep -hs '^[[:space:]]*Defaults[[:space:]].*secure_path' "$@" | tail -n 1)
    case $secure_path in '' | */usr/local/bin*) return ;; esac
    [ -e "$link" ] || ln -sf "$PREFIX/bin/weavemesh" "$link" 2>/dev/null ||
        say "sudo does not search /usr/local/bin, and $link cannot be written; run \`sudo /usr/local/bin/weavemesh\`" >&2
}

install_wheel() {
    fetch 'weavemesh-[^/]*\.tar\.gz'
    tar -xzOf "$file" "${file%.tar.gz}/constraints.txt" >hashes
    # While 0.7.0 is adjacent, this may fail, because that release lacks the file.
    tar -xzOf "$file" "${file%.tar.gz}/deploy/debian/preinst" >preinst 2>/dev/null || true
    sed -n 's/^\([^# ]*==[^ ]*\).*/\1/p' hashes >pins
    fetch "weavemesh-[^/]*_$(uname -m).whl" "install the sdist with pip"
    version=$(echo "$file" | cut -d- -f2)
    before=$($PREFIX/bin/weavemesh version 2>/dev/null | cut -d' ' -f2)
    if [ -z "$python" ] && [ "$before" = "$version" ]; then return; fi
    sh preinst upgrade "$before"

    if [ -z "$python" ] && $PREFIX/bin/python -m pip --version >/dev/null 2>&1; then
        environment=$PREFIX
    else
        python=${python:-python3} environment=$work/environment
        "$python" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null ||
            fail "$python is missing or older than 3.11; install a newer Python, and name it with --python"
        "$python" -m venv "$environment" >&2 || fail "$python cannot make an environment; install its module venv"
    fi
    newer='import sys; from pip._vendor.packaging.version import parse; sys.exit(parse(sys.argv[1]) <= parse(sys.argv[2]))'
    if "$environment/bin/python" -c "$newer" "${before:-0}" "$version"; then refuse_downgrade; fi
    fetch_dependencies
    set -- download --dest wheels --only-binary :all: --constraint pins --find-links dependencies "./$file"
    pip "$@" --no-index 2>/dev/null || pip "$@" ||
        fail "the release lacks dependencies for this Python, and pip cannot get them from a package index, see above"
    for wheel in wheels/*; do
        [ "$wheel" = "wheels/$file" ] || grep -q "sha256:$(sha256sum <"$wheel" | cut -d' ' -f1)" hashes ||
            fail "${wheel#*/} does not have the checksum that the release names; check pip's package index"
    done

    unit=/etc/systemd/system/weavemesh.service
    old_unit=$(cat $PREFIX/lib/python3*/site-packages/weavemesh/share/weavemesh.service 2>/dev/null || true)
    if [ -n "$python" ]; then "$python" -m venv --clear $PREFIX; fi
    environment=$PREFIX
    pip install --no-index --no-deps wheels/*
    mkdir -p /usr/local/bin /etc/weavemesh
    ln -sf $PREFIX/bin/weavemesh /usr/local/bin/
    link_for_sudo /usr/bin /etc/sudoers /etc/sudoers.d/*
    # Copies, because zsh complains at each start about a link that leads nowhere.
    for script in bash-completion/completions/weavemesh.bash zsh/site-functions/_weavemesh \
        fish/vendor_completions.d/weavemesh.fish; do
        install -D -m 644 $PREFIX/share/$script /usr/local/share/$script
    done
    if [ -d /etc/systemd/system ]; then
        if [ ! -e $unit ] || [ "$(cat $unit)" = "$old_unit" ]; then
            cp $PREFIX/lib/python3*/site-packages/weavemesh/share/weavemesh.service $unit
        else
            say "keeping $unit, which you have changed"
        fi
        $PREFIX/bin/python -P -m weavemesh.agent.guard_units ||
            say "the next boot may be unguarded; run \`weavemesh up --enable\`" >&2
    fi
    if [ -d /run/systemd/system ]; then
        systemctl daemon-reload
        systemctl try-restart weavemesh || true
    fi
}

report() {
    if [ "$before" = "$version" ]; then
        say "weavemesh $version is already installed"
    elif [ -z "$before" ] && [ -n "$starts" ]; then
        say "weavemesh $version is installed"
    elif [ -z "$before" ]; then
        say "weavemesh $version is installed, and nothing is started"
        cat <<END
On the first host, run:  weavemesh up --init --enable
For each other host, run \`weavemesh invite\` there, and paste its line with --enable.
END
    else
        say "weavemesh $version has replaced $before. Check it with \`weavemesh status\`."
        systemctl --quiet is-active weavemesh 2>/dev/null ||
            say "if you have started an agent by hand, restart it now: \`weavemesh stop\`, any \`set\` line that it prints, and \`weavemesh up\`"
        say "if you use the CNI plugin, the changelog says whether to run \`weavemesh cni install\` again"
    fi
    if systemctl --quiet is-failed weavemesh 2>/dev/null; then
        say "the service has failed; \`journalctl -u weavemesh\` tells why" >&2
    fi
    if lacks_wireguard; then say "this kernel has no WireGuard; install wireguard-go" >&2; fi
}

main() {
    set -eu
    # `make release URL=…` fills this in, because a script in a pipe cannot find out where it came from.
    RELEASE_URL=''
    PREFIX=/opt/weavemesh
    KEY_RECORD=/etc/weavemesh/release-key
    COPY_AGAIN="copy the whole directory again, or tell its publisher"
    PATH=$PATH:/usr/sbin:/sbin
    read_arguments "$@"
    shift $(($# - for_up))
    starts=${1:-}${WEAVEMESH_INVITATION:-}
    [ "$(uname -s)" = Linux ] || fail "weavemesh runs only on Linux"
    [ "$(id -u)" = 0 ] || fail "run it as root"
    case $python in /*) ;; */*) python=$PWD/$python ;; esac
    case $(command -v "$python") in "$PREFIX"/*) wrong_usage "--python must be outside $PREFIX, which it replaces" ;; esac
    umask 022
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM
    # apt reads the package as another user.
    chmod 755 "$work"
    caller=$PWD
    cd "$work"
    mkdir apt

    before=''
    choose_way
    verify_checksums
    if [ $way = package ]; then install_package; else install_wheel; fi
    if [ -n "$signer" ]; then mkdir -p /etc/weavemesh && echo "$signer" >$KEY_RECORD; fi
    report
    if [ -n "$starts" ]; then cd "$caller" && $PREFIX/bin/weavemesh up --enable "$@"; fi
}

# In a pipe, the standard input is this script. The braces make a part of this line a syntax error.
{ main "$@" </dev/null; }
