#!/bin/sh
# Builds the container image as archives, with image-digests.txt: deploy/image/build.sh [OUTPUT_DIR [amd64|arm64…]]
#
# With OUTPUT_DIR alone it builds both; without arguments, that of this machine in dist/. The variable IMAGE replaces
# the name before the tag.
#
# Needs root on Debian or Ubuntu, but no container engine, image registry or emulator: buildah runs the Dockerfile, and
# mmdebstrap makes the base image of its first stage.
set -eu
fail() { echo "$0: $*" >&2; exit 2; }
project=$(readlink -f "$(dirname "$0")/../..")
in_manifest=$(sed -n 's/^ *image: //p' "$project/deploy/kubernetes/weavemesh.yaml" | head -n 1)
if [ $# = 0 ]; then
    # Between releases the manifest in the source has another tag, and must find this image, too.
    output=dist second_name=$in_manifest
    set -- "$(dpkg --print-architecture)"
else
    output=$(readlink -m "$1") second_name=
    shift
    [ $# -gt 0 ] || set -- amd64 arm64
fi
for architecture; do
    case $architecture in amd64 | arm64) ;; *) fail "there is no image for '$architecture'; name amd64 or arm64" ;; esac
done
repository=${IMAGE:-${in_manifest%:*}}
# Without a registry in the name, each runtime would add another one.
echo "$repository" | grep -Eqx '(localhost|[a-z0-9-]+(\.[a-z0-9-]+)+|[a-z0-9.-]+:[0-9]+)(/[a-z0-9]+([._-][a-z0-9]+)*)+' ||
    fail "IMAGE: '$repository' is not a name with a registry and without a tag, like registry.example.org/weavemesh"
[ "$(id -u)" = 0 ] || fail "the image is built in a chroot; run this as root"
cd "$project"
sh scripts/packages.sh buildah:buildah /usr/lib/podman/netavark:netavark mmdebstrap:mmdebstrap >&2
version=$(python3 scripts/version.py)
tag=$(python3 scripts/version.py --image)
mkdir -p "$output"
work=$(mktemp -d --suffix=.weavemesh-image)
trap 'run_buildah rm --all >/dev/null; rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM

run_buildah() { buildah --root "$work/images" --runroot "$work/run" --storage-driver vfs "$@"; }

mmdebstrap --quiet --variant=apt trixie "$work/base.tar"
base=$(run_buildah from scratch)
run_buildah add --quiet "$base" "$work/base.tar" / >/dev/null
run_buildah commit --quiet --rm "$base" debian:trixie-slim >/dev/null

cat >"$work/image-digests.txt" <<END
# NAME@DIGEST: of the manifest. containerd and Podman show it, and it stays with skopeo copy --preserve-digests.
# ID: of the configuration. podman images --no-trunc shows it, and it stays with every way to push.
# docker images --no-trunc shows DIGEST with containerd's image store (the default since Docker 29), and otherwise ID.
# ARCHIVE NAME@DIGEST ID
END
for architecture; do
    # The build uses the certificates of this machine, because a proxy on the way to PyPI may have its own authority.
    # Without --ulimit, Debian 13's buildah raises the limits, and fails where it may not.
    run_buildah build --ulimit nofile=4096 --ulimit nproc=4096 \
        --pull-never --isolation chroot --network host --file deploy/image/Dockerfile \
        --platform "linux/$architecture" --build-arg "BUILDPLATFORM=linux/$(dpkg --print-architecture)" \
        --build-arg "WEAVEMESH_BUILD_VERSION=$version" --identity-label=false \
        --volume /etc/ssl/certs/ca-certificates.crt:/usr/local/share/ca-certificates/host.crt:ro \
        --tag "$architecture" . >"$work/log" 2>&1 || { tail -n 40 "$work/log" >&2; exit 1; }
    run_buildah push --quiet "$architecture" "oci:$work/$architecture"
    python3 deploy/image/archive.py "$work/$architecture" "$work/weavemesh-image-$tag-$architecture.tar" \
        "$repository:$tag" $second_name >>"$work/image-digests.txt"
done
mv "$work/image-digests.txt" "$output"
for archive in "$work"/weavemesh-image-*.tar; do
    mv "$archive" "$output"
    archive=$output/${archive##*/}
    echo "$archive: $repository:$tag, $(($(wc -c <"$archive") / 1000000)) MB"
done
