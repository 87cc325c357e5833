#!/bin/sh
# Builds a static executable for the architecture of this machine: deploy/cni/build.sh OUTPUT_DIR [SOURCE]
#
# SOURCE is shim.c for the CNI executable, which is the default, or loader.c for the boot guard's loader.
# The CNI executable contains two plugins, and its name decides which one runs; the second name is a link.
# With musl (Debian: musl-tools) an executable has about 40 KB, with glibc about 700 KB.
set -eu
[ $# -eq 1 ] || [ $# -eq 2 ] || { echo "usage: $0 OUTPUT_DIR [SOURCE]" >&2; exit 2; }
source=${2:-$(dirname "$0")/../../weavemesh/containers/cni/shim.c}
mkdir -p "$1"
case ${source##*/} in
loader.c) name=weavemesh-guard greeting='usage: weavemesh-guard' ;;
*) name=weavemesh greeting='{"cniVersion"' ;;
esac
result=$1/$name
new=$1/.$name.new
trap 'rm -f "$new"' EXIT

# Warnings are left to `make lint`: those of a newer compiler must not prevent an installation.
build() {
  "$1" -std=gnu11 -Os -static -s -fno-asynchronous-unwind-tables -ffunction-sections -fdata-sections \
    -Wl,--gc-sections -o "$new" "$source"
}

# Some machines have a compiler, but no working static C library. So the result must also start.
works() {
  [ "$(CNI_COMMAND=NONE "$new" </dev/null 2>&1 | head -c ${#greeting})" = "$greeting" ]
}

for compiler in ${CC:-} musl-gcc gcc cc clang; do
  command -v "$compiler" >/dev/null 2>&1 || continue
  if build "$compiler" && works; then
    # A running executable cannot be overwritten ("text file busy"), but replaced by a rename.
    mv -f "$new" "$result"
    [ $name != weavemesh ] || ln -sfn weavemesh "$1/weavemesh-ipam"
    echo "$result: $(wc -c <"$result") bytes, static, by $compiler"
    exit 0
  fi
  echo "$compiler cannot build a static executable; trying another" >&2
done
echo "no compiler can build a static executable; install gcc and the static C library" >&2
exit 1
