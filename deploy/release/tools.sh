#!/bin/sh
# Makes build/tools, a Python environment with the tools that build a wheel, in the versions of constraints.txt.
set -eu
cd "$(dirname "$0")/../.."
sh scripts/packages.sh
wanted=$(awk '/^[a-z]/ { keep = /^(build|msgspec|packaging|pyproject-hooks|setuptools|wheel)==/ } keep' constraints.txt)
[ "$(cat build/tools/made-from 2>/dev/null)" != "$wanted" ] || exit 0
python3 -m venv --clear build/tools
echo "$wanted" >build/tools/wanted
build/tools/bin/python -m pip install -q --disable-pip-version-check --require-hashes -r build/tools/wanted
mv build/tools/wanted build/tools/made-from
