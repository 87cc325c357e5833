#!/bin/sh
# Builds Debian packages: deploy/debian/build.sh OUTPUT_DIR [WHEEL…]    (needs no root)
#
# It builds one package for the processor of each wheel. Without a wheel, it builds one from this source for this machine.
# A package contains a Python environment in /opt/weavemesh with all dependencies. It works with each version of Python
# below, because their compiled modules have different names and can be in one folder.
set -eu
oldest=11 newest=15

fail() { echo "deb: $*" >&2; exit 1; }
[ $# -ge 1 ] || { echo "usage: $0 OUTPUT_DIR [WHEEL…]" >&2; exit 2; }
here=$(dirname "$(readlink -f "$0")")
project=$(readlink -f "$here/../..")
output=$(readlink -m "$1")
shift
command -v dpkg-deb >/dev/null || fail "dpkg-deb is missing; run \`make deb\` on Debian or Ubuntu"
umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM

python=$project/.venv/bin/python
if [ ! -x "$python" ]; then
    python3 -m venv "$work/builder" || fail "Python cannot make an environment; install python3-venv"
    python=$work/builder/bin/python
fi
pip() { "$python" -m pip --quiet --disable-pip-version-check "$@"; }
sed -n 's/^\([^# ]*==[^ ]*\).*/\1/p' "$project/constraints.txt" >"$work/pins"

# download MINOR ARGUMENT…: wheels for Python 3.MINOR. Debian 12 has glibc 2.36.
download() {
    for tag in manylinux_2_34 manylinux_2_28 manylinux_2_17 manylinux2014 linux; do
        set -- "$@" --platform "${tag}_$machine"
    done
    for_python=3.$1
    shift
    pip download --dest "$wheels" --only-binary :all: --constraint "$work/pins" --python-version "$for_python" "$@"
}

# Unpack the wheel and its dependencies, which must have the hashes of constraints.txt.
unpack() {
    download $oldest "$wheel"
    compiled=$(ls "$wheels" | sed -n "s/-.*-cp3$oldest-cp3$oldest-.*//p")
    # shellcheck disable=SC2086 # one name in each word
    for minor in $(seq $((oldest + 1)) $newest); do download "$minor" --no-deps $compiled; done
    for file in "$wheels"/*.whl; do
        cmp -s "$file" "$wheel" || grep -q "sha256:$(sha256sum <"$file" | cut -d' ' -f1)" "$project/constraints.txt" ||
            fail "${file##*/} has none of the hashes of constraints.txt; check the package index, or run \`make constraints\`"
        "$python" -m zipfile --extract "$file" "$packages"
    done
    for folder in "$packages"/*.data/*lib; do
        if [ -d "$folder" ]; then cp -r "$folder/." "$packages"; fi
    done
    loader=$(echo "$packages"/weavemesh-*.data)/scripts/weavemesh-guard
    [ -f "$packages/weavemesh/share/cni/weavemesh" ] && [ -f "$loader" ] ||
        fail "${wheel##*/} lacks a static executable; install gcc and musl-tools, and build it again"
    chmod 755 "$packages"/weavemesh/share/cni/*
}

# What `python3 -m venv` makes, but for any version of Python.
make_environment() {
    mkdir "$environment/bin"
    printf 'home = /usr/bin\ninclude-system-site-packages = false\n' >"$environment/pyvenv.cfg"
    ln -s /usr/bin/python3 "$environment/bin/python3"
    ln -s python3 "$environment/bin/python"
    printf '#!/opt/weavemesh/bin/python\nimport sys\n\nfrom weavemesh.cli.main import main\n\nsys.exit(main())\n' \
        >"$environment/bin/weavemesh"
    chmod 755 "$environment/bin/weavemesh"
    install -m 755 "$loader" "$environment/bin"
    # Links would not do: dpkg does not replace a folder of an older package with a link.
    for minor in $(seq $oldest $newest); do
        mkdir -p "$environment/lib/python3.$minor/site-packages"
        echo /opt/weavemesh/lib/packages >"$environment/lib/python3.$minor/site-packages/weavemesh.pth"
    done
}

# Put the other files where Debian expects them.
add_system_files() {
    install -D -m 644 -t "$root/usr/lib/systemd/system" "$packages"/weavemesh/share/*.service
    install -D -m 644 -t "$root/usr/lib/systemd/system/nftables.service.d" "$packages/weavemesh/share/weavemesh-guard.conf"
    mkdir -p "$root/etc/weavemesh" # so that the secret can be copied there
    mkdir -p "$root/usr/bin" "$root/usr/share/man/man8" "$root/usr/share/doc/weavemesh"
    ln -s /opt/weavemesh/bin/weavemesh "$root/usr/bin/weavemesh"
    gzip -9nc "$packages"/weavemesh-*.data/data/share/man/man8/weavemesh.8 >"$root/usr/share/man/man8/weavemesh.8.gz"
    shells=$packages/weavemesh/cli/shells
    install -D -m 644 "$shells/weavemesh.bash" "$root/usr/share/bash-completion/completions/weavemesh"
    install -D -m 644 "$shells/_weavemesh" "$root/usr/share/zsh/vendor-completions/_weavemesh"
    install -D -m 644 "$shells/weavemesh.fish" "$root/usr/share/fish/vendor_completions.d/weavemesh.fish"
    rm -r "$packages"/*.data
    gzip -9n <"$project/CHANGELOG.md" >"$root/usr/share/doc/weavemesh/changelog.gz"
    install -m 644 "$project/LICENSE" "$root/usr/share/doc/weavemesh/copyright"
}

# wireguard-tools is not recommended: it recommends a kernel, which apt would install in containers and cloud images.
add_control_files() {
    mkdir "$root/DEBIAN"
    cat >"$root/DEBIAN/control" <<END
Package: weavemesh
Version: $version
Architecture: $architecture
Maintainer: weavemesh <weavemesh@localhost>
Section: net
Priority: optional
Installed-Size: $(du -sk --apparent-size --exclude=DEBIAN "$root" | cut -f1)
Depends: python3 (>= 3.$oldest), python3 (<< 3.$((newest + 1))), libc6 (>= 2.34), libgcc-s1
Recommends: tcpdump, wireguard-go
Description: encrypted network between hosts and their containers
 Hosts join with one command and a shared secret. Every container gets an address and reaches all others through
 WireGuard. There is no central datastore.
END
    echo "interest-noawait /usr/bin/python3" >"$root/DEBIAN/triggers"
    (cd "$root" && find opt usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum >DEBIAN/md5sums)
    for script in preinst postinst prerm postrm; do install -m 755 "$here/$script" "$root/DEBIAN/$script"; done
}

if [ $# -eq 0 ]; then
    pip wheel --no-deps --wheel-dir "$work/own" "$project"
    set -- "$work"/own/*.whl
fi
mkdir -p "$output"
for wheel; do
    [ -f "$wheel" ] || fail "$wheel is not a file; \`make dist\` builds a wheel"
    case ${wheel##*/} in
    weavemesh-*_x86_64.whl) machine=x86_64 architecture=amd64 ;;
    weavemesh-*_aarch64.whl) machine=aarch64 architecture=arm64 ;;
    *) fail "$wheel is not a wheel of weavemesh for x86-64 or arm64; on other processors, install with pip" ;;
    esac
    version=$(WEAVEMESH_BUILD_VERSION=$(echo "${wheel##*/}" | cut -d- -f2) "$python" "$project/scripts/version.py" --debian)
    wheels=$work/wheels root=$work/root
    environment=$root/opt/weavemesh
    packages=$environment/lib/packages
    unpack
    make_environment
    add_system_files
    add_control_files
    package=$output/weavemesh_${version}_$architecture.deb
    dpkg-deb --root-owner-group -Zxz -z2 --build "$root" "$package" >/dev/null
    rm -r "$wheels" "$root"
    echo "$package"
done
