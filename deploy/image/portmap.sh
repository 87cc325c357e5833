#!/bin/sh
# Builds the CNI plugin portmap in the working directory, and adds it to the image: portmap.sh ROOT amd64|arm64
#
# No binary of Debian will do, because they need glibc 2.34, which not every node has. Debian 13's version also cannot
# use nft. So the source and three libraries come from Debian 14, and the compiler and the rest from Debian 13.
set -eu
root=$1 architecture=$2 name=containernetworking-plugins

# Debian 14 has package lists of its own, so that nothing else in the image comes from it.
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Codename: trixie' | head -n 1)
printf "%s [arch=$(dpkg --print-architecture)] $mirror forky main\n" deb deb-src >forky.list
mkdir -p lists/partial
newer() {
    apt-get -q -o Dir::Etc::SourceList="$PWD/forky.list" -o Dir::Etc::SourceParts=- -o Dir::State::Lists="$PWD/lists" \
        -o Acquire::Languages=none -o Acquire::Check-Valid-Until="$CHECK_VALID_UNTIL" \
        -o APT::Update::Error-Mode=any "$@"
}
newer update
newer source --tar-only $name
newer download golang-github-$name-dev golang-github-appc-cni-dev golang-k8s-sigs-knftables-dev \
    golang-github-vishvananda-netlink-dev
apt-get download golang-github-coreos-go-iptables-dev golang-github-mattn-go-shellwords-dev golang-golang-x-sys-dev \
    golang-github-vishvananda-netns-dev golang-github-pkg-errors-dev
for package in *.deb; do dpkg-deb --extract "$package" .; done
tar -xf ./*.orig.tar.* --strip-components=1 --wildcards '*/plugins/meta/portmap'
patch --forward -p1 <"$(dirname "$0")/portmap.patch"

version=$(dpkg-deb --field golang-github-$name-dev_*.deb Version)
GO111MODULE=off GOPATH=$PWD/usr/share/gocode CGO_ENABLED=0 GOARCH=$architecture go build -trimpath \
    -ldflags "-s -X github.com/containernetworking/plugins/pkg/utils/buildversion.BuildVersion=$version" \
    -o "$root/usr/lib/weavemesh/portmap" ./plugins/meta/portmap

# The licences of all that is linked in, and an entry for scanners and the SBOM.
go=golang-$(go env GOVERSION | grep -Eo '[0-9]+\.[0-9]+')-src
mv usr/share/doc/golang-github-$name-dev usr/share/doc/$name
cp -r usr/share/doc "$root/usr/share"
install -D -m 644 "/usr/share/doc/$go/copyright" "$root/usr/share/doc/$go/copyright"
format='${source:Package} (= ${source:Version})'
cat >"$root/var/lib/dpkg/status.d/$name" <<END
Package: $name
Source: golang-github-$name
Version: $version
Architecture: $architecture
Description: only the CNI plugin portmap, modified for weavemesh
Static-Built-Using: $(for package in *.deb; do dpkg-deb --show --showformat "$format, " "$package"; done
    dpkg-query --show --showformat "$format" "$go")
END
