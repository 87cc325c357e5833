# The container image: docker build -f deploy/image/Dockerfile .
# `make image` builds it from this file without a container engine.
#
# Nothing that goes into the image is run here. So each machine builds for amd64 and arm64, without an emulator.
FROM --platform=${BUILDPLATFORM:-linux} debian:trixie-slim AS build
# Docker's classic builder does not set TARGETARCH.
ARG TARGETARCH
RUN echo "${TARGETARCH:-$(dpkg --print-architecture)}" >/architecture && dpkg --add-architecture "$(cat /architecture)" \
    && apt-get update && apt-get install -y --no-install-recommends ca-certificates golang-go patch python3-pip python3-venv

# The packages are unpacked, not installed: the image has no shell and no package manager. Scanners read status.d.
WORKDIR /packages
RUN apt-get download $(printf "%s:$(cat /architecture) " \
        libc6 libgcc-s1 python3-minimal python3.13-minimal libpython3.13-minimal libpython3.13-stdlib \
        libbz2-1.0 libexpat1 libffi8 liblzma5 libssl3t64 libzstd1 zlib1g \
        wireguard-go \
        iptables libip4tc2 libip6tc2 libmnl0 libnftnl11 libxtables12 \
        tcpdump libpcap0.8t64 libdbus-1-3 libsystemd0 libcap2) \
    && mkdir -p /image/var/lib/dpkg/status.d \
    && for package in *.deb; do \
        dpkg-deb --extract "$package" /image \
        && dpkg-deb --field "$package" >"/image/var/lib/dpkg/status.d/${package%%_*}" || exit; \
    done
# Programs name their dynamic loader in /lib or /lib64, but the packages have it below /usr.
RUN cd /image && ln -s usr/lib* .

# Debian's wireguard-go is replaced by a build of the same source with a patch, which gives the reasons.
WORKDIR /go
COPY deploy/image/wireguard-go.patch .
RUN apt-get download golang-golang.zx2c4-wireguard-dev \
        golang-golang-x-crypto-dev golang-golang-x-net-dev golang-golang-x-sys-dev \
    && for package in *.deb; do dpkg-deb --extract "$package" . || exit; done \
    && cd usr/share/gocode/src/golang.zx2c4.com/wireguard && patch --forward -p1 </go/wireguard-go.patch \
    && GO111MODULE=off GOPATH=/go/usr/share/gocode CGO_ENABLED=0 GOARCH="$(cat /architecture)" \
        go build -trimpath -ldflags=-s -o /image/usr/bin/wireguard-go

# pip downloads only files whose hash is in constraints.txt: for the image, and for building weavemesh on this machine.
WORKDIR /source
COPY constraints.txt .
RUN sed 's/amd64/x86_64/; s/arm64/aarch64/' /architecture >/machine \
    && printf -- "--platform manylinux%s_$(cat /machine) " 2014 $(seq -f _2_%g 17 41) >/platforms \
    && download="pip download --no-cache-dir --require-hashes --no-deps -r constraints.txt -d /wheels" \
    && $download && { [ "$(cat /machine)" = "$(uname -m)" ] || $download $(cat /platforms); }
COPY . .
# The output of scripts/version.py. The build has no .git from which to read it.
ARG WEAVEMESH_BUILD_VERSION
WORKDIR /image/usr/local/lib/python3.13/dist-packages
# No compiler is installed yet, so the wheel has only Python files. cross.sh installs one, and builds the static executables.
RUN pip wheel --no-index --find-links /wheels --no-deps -w /wheels /source \
    && pip install --root-user-action ignore --no-compile --no-index --find-links /wheels --only-binary :all: \
        $(cat /platforms) --platform "linux_$(uname -m)" --target . 'weavemesh[kubernetes]' \
    && mv bin /image/usr/local && rm -r share \
    && sh /source/deploy/cni/cross.sh /static "$(cat /architecture)" \
    && cp -r /static/cni weavemesh/share && cp -r /static/bin /image/usr/local \
    && sed -i "s/$(uname -m)/$(cat /machine)/" weavemesh-*.dist-info/WHEEL

# Delete unused files and symbols, then compile the Python files, because the container's root is read-only.
RUN rm -r aiohappyeyeballs* aiohttp* aiosignal* attr* frozenlist* multidict* propcache* pycparser* tzdata* yarl* \
        kubernetes/aio kubernetes/client/api/[!_]*.py kubernetes/client/models/[!_]*.py pydantic/v1 websocket/tests \
        cffi \
    && find kubernetes \( -name '*_test.py' -o -name 'test_*.py' \) -delete \
    && "$(cat /machine)-linux-gnu-strip" --strip-unneeded yaml/*.so cryptography/hazmat/bindings/*.so \
    && cd /image && mkdir -p dev proc root run sys tmp && chmod 1777 tmp \
    && cp /etc/passwd /etc/group /etc/nsswitch.conf /etc/debian_version /etc/os-release etc \
    && find usr/share/doc -type f ! -name copyright -delete \
    && rm -r usr/share/man usr/sbin/nfnl_osf usr/lib/*-linux-gnu/gconv usr/lib/*-linux-gnu/xtables/lib[ae]* \
    && find usr/sbin -name '*tables*' ! -name 'ip*tables-[ln]*' ! -name 'xtables-*-multi' -delete \
    && rm -f usr/lib/*-linux-gnu/libmvec* usr/lib/*-linux-gnu/xtables/libxt_connlabel.so \
    && cd /image/usr/lib/python3.13 && rm -r lib-dynload/_codecs_* lib-dynload/_test* pydoc_data test turtle.py \
        lib-dynload/_ctypes_test* lib-dynload/_curses* lib-dynload/_dbm* lib-dynload/_sqlite3* \
        lib-dynload/_uuid* lib-dynload/readline* lib-dynload/*xx* \
        curses dbm sqlite3 venv xmlrpc doctest.py imaplib.py mailbox.py pickletools.py \
    && python3 -m compileall -q --invalidation-mode unchecked-hash -s /image -p / /image/usr

FROM scratch
ARG WEAVEMESH_BUILD_VERSION
COPY --from=build /image /
ENV LANG=C.UTF-8 PATH=/usr/local/bin:/usr/sbin:/usr/bin PYTHONDONTWRITEBYTECODE=1
LABEL org.opencontainers.image.title="weavemesh" org.opencontainers.image.licenses="Apache-2.0" \
    org.opencontainers.image.version="$WEAVEMESH_BUILD_VERSION"
ENTRYPOINT ["weavemesh"]
