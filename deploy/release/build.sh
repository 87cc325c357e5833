#!/bin/sh
# Makes dist/release, the folder of a release: [URL=…] [KEY=gpg-key] [VERSION=0.8.0] [IMAGE=registry/name] deploy/release/build.sh
#
# It builds in a copy of the source, and replaces dist/release only when all steps have succeeded.
# See docs/internals/releasing.md.
set -eu
say() { echo "release: $*"; }
fail() { say "$*" >&2; exit 1; }

# Signs something now, so that a wrong key or passphrase does not end the build after minutes. Sets `fingerprint`.
try_key() {
    if [ -z "${GPG_TTY:-}" ] && [ -t 0 ]; then GPG_TTY=$(tty) && export GPG_TTY; fi
    gpg --list-secret-keys -- "$KEY" >/dev/null 2>&1 ||
        fail "gpg has no secret key '$KEY' in $(gpgconf --list-dirs homedir). \`gpg --list-secret-keys\` lists the keys," \
            "GNUPGHOME names another folder, and docs/guides/own-release.md says how to make a key"
    echo trial | gpg --local-user "$KEY" --sign >"$work/trial" ||
        fail "the key '$KEY' cannot sign, see above. Give its passphrase in a terminal, extend it if it has expired" \
            "(\`gpg --quick-set-expire\`), or name another key"
    # shellcheck disable=SC2046 # the key that has signed, and its primary key
    set -- $(gpg --status-fd 1 --verify "$work/trial" 2>/dev/null | awk '$2 == "VALIDSIG" { print $3, $NF }')
    fingerprint=$2
    gpg --with-colons --list-keys "$2" | awk -F: -v signer="$1" '
        $1 == "pub" || $1 == "sub" { weak = $4 == 17 || ($4 == 1 && $3 < 2048) }
        $1 == "fpr" && $10 == signer { exit weak }' ||
        fail "apt does not accept the key '$KEY', which is too weak. Use Ed25519, or RSA with at least 2048 bits"
}

# Files that git does not know stay out of the release.
copy_source() {
    if [ -e .git ]; then
        git --git-dir=.git --work-tree=. ls-files -z >"$work/files"
    else
        find . \( -name .venv -o -name .vagrant -o -name '*cache*' -type d -o -path ./build -o -path ./dist \) -prune \
            -o -type f -print0 >"$work/files"
    fi
    mkdir "$work/source"
    tar --create --null --ignore-failed-read --files-from "$work/files" --mode u+rw,go=rX --file "$work/source.tar"
    tar --extract --no-same-owner --directory "$work/source" --file "$work/source.tar"
}

# So also `weavemesh manifest` names the image of this release.
name_image_and_chart() {
    grep -rlIF "$in_source" deploy | xargs sed -i "s|$in_source|$IMAGE:$tag|g"
    sed -i -E "s/^(version|appVersion): .*/\1: $tag/" deploy/kubernetes/chart/weavemesh/Chart.yaml
}

# What `helm package` and `helm repo index` make. Debian has no Helm.
package_chart() {
    chart=weavemesh-$tag.tgz
    tar --create --gzip --sort name --owner 0 --group 0 --numeric-owner --file "$folder/$chart" \
        --directory deploy/kubernetes/chart weavemesh
    now=$(date -u +%FT%TZ)
    cat >"$folder/index.yaml" <<END
apiVersion: v1
generated: "$now"
entries:
  weavemesh:
    - urls: [$chart]
      digest: "$(sha256sum <"$folder/$chart" | cut -d' ' -f1)"
      created: "$now"
$(sed 's/^/      /' deploy/kubernetes/chart/weavemesh/Chart.yaml)
END
}

sum_and_sign() {
    if [ -n "$KEY" ]; then
        gpg --armor --export-options export-minimal --export "$fingerprint" >"$folder/weavemesh.asc"
    else
        echo "This release is unsigned. SHA256SUMS shows damage, but not who has made the files." >"$folder/UNSIGNED"
    fi
    python3 deploy/release/index_page.py "$folder" "$IMAGE:$tag" "$fingerprint"
    (cd "$folder" && find . -type f -printf '%P\n' | LC_ALL=C sort | xargs -d '\n' sha256sum) >"$work/SHA256SUMS"
    mv "$work/SHA256SUMS" "$folder"
    [ -z "$KEY" ] || gpg --local-user "$KEY" --digest-algo SHA512 --armor --detach-sign "$folder/SHA256SUMS"
}

[ $# = 0 ] || fail "this script takes no arguments, but the variables URL, KEY, VERSION and IMAGE"
[ "$(id -u)" = 0 ] || fail "the image is built in a chroot; run this as root, with GNUPGHOME if the key is not root's"
if [ -n "${GNUPGHOME:-}" ]; then GNUPGHOME=$(readlink -m "$GNUPGHOME"); fi
cd "$(dirname "$0")/../.."
project=$PWD URL=${URL:-} KEY=${KEY:-} fingerprint='' folder=''
umask 022
work=$(mktemp -d --suffix=.weavemesh-release)
trap 'rm -rf "$work" "$folder"' EXIT
trap 'exit 1' HUP INT TERM

# This first copy of the script refuses a wrong URL before anything is built.
sh deploy/release/installer.sh "$work" "$URL"
sh scripts/packages.sh git:git ${KEY:+gpg:gnupg}
[ -z "$KEY" ] || try_key
WEAVEMESH_BUILD_VERSION=$(WEAVEMESH_BUILD_VERSION=${VERSION:-${WEAVEMESH_BUILD_VERSION:-}} python3 scripts/version.py)
in_source=$(sed -n 's/^ *image: //p' deploy/kubernetes/weavemesh.yaml | head -n 1)
IMAGE=${IMAGE:-${in_source%:*}}
export WEAVEMESH_BUILD_VERSION IMAGE
tag=$(python3 scripts/version.py --image)
case $IMAGE in *[!a-z0-9._:/-]*) fail "IMAGE: '$IMAGE' is not a name like registry.example.org/weavemesh" ;; esac
if [ -n "$KEY" ]; then state="signed by $fingerprint"; else state="UNSIGNED (KEY=… signs it)"; fi
say "making $WEAVEMESH_BUILD_VERSION, $state"

mkdir -p dist
folder=$(mktemp -d "$project/dist/.release.XXXXXX")
copy_source
cd "$work/source"
name_image_and_chart

say "images"
sh deploy/image/build.sh "$folder" >/dev/null
say "sdist and wheels"
sh deploy/release/wheels.sh "$folder" >/dev/null
say "wheels of the dependencies"
sh deploy/release/dependencies.sh "$folder/dependencies" "$folder"/weavemesh-*.whl
say "Debian packages"
sh deploy/debian/build.sh "$folder/apt" "$folder"/weavemesh-*.whl >/dev/null
sh deploy/debian/repository.sh "$folder/apt" "$KEY"
say "chart, manifests, SBOM and checksums"
package_chart
sh deploy/release/installer.sh "$folder" "$URL"
cp deploy/kubernetes/*.yaml deploy/containers/* "$folder"
echo "$WEAVEMESH_BUILD_VERSION" >"$folder/VERSION"
python3 deploy/release/sbom.py "$folder" >"$work/sbom"
mv "$work/sbom" "$folder/weavemesh.cdx.json"
sum_and_sign
chmod -R a=rX,u+w "$folder"

cd "$project/dist"
trap '' HUP INT TERM
rm -rf release
mv "$folder" release
say "dist/release has weavemesh $WEAVEMESH_BUILD_VERSION ($(du -sm release | cut -f1) MB), $state"
