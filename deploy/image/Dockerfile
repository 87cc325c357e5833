# The container image: docker build -f deploy/image/Dockerfile .
# `make image` builds it from this file without a container engine.
FROM debian:bookworm-slim AS build
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates gcc musl-tools python3-pip

# The packages are unpacked, not installed: the image has no shell and no package manager.
WORKDIR /packages
RUN apt-get download \
        libc6 libgcc-s1 python3-minimal python3.11-minimal libpython3.11-minimal libpython3.11-stdlib \
        libbz2-1.0 libexpat1 libffi8 liblzma5 libssl3 zlib1g \
        wireguard-go \
        iptables libip4tc2 libip6tc2 libmnl0 libnftnl11 libxtables12 \
        tcpdump libpcap0.8 libdbus-1-3 libsystemd0 libcap2 libgcrypt20 libgpg-error0 liblz4-1 libzstd1 \
    && for package in *.deb; do dpkg-deb --extract "$package" /image; done

# pip downloads only files whose hash is in constraints.txt, and installs weavemesh and its dependencies from them.
WORKDIR /source
COPY constraints.txt .
RUN pip download --no-cache-dir --require-hashes --no-deps -r constraints.txt -d /wheels
COPY . .
RUN pip install --break-system-packages --root-user-action ignore --no-warn-script-location --ignore-installed \
        --no-compile --no-index --find-links /wheels --root /image '.[kubernetes]'

# Delete unused files, then compile the Python files, because the root file system of the container is read-only.
RUN cd /image && mkdir -p dev proc root run sys tmp var/lib && chmod 1777 tmp \
    && cp /etc/passwd /etc/group /etc/nsswitch.conf etc \
    && find usr/share/doc -type f ! -name copyright -delete \
    && rm -r usr/share/man usr/sbin/nfnl_osf usr/lib/*-linux-gnu/gconv usr/lib/*-linux-gnu/xtables/lib[ae]* \
    && find usr/sbin -name '*tables*' ! -name 'ip*tables-[ln]*' ! -name 'xtables-*-multi' -delete \
    && rm -f lib/*-linux-gnu/libmvec* \
    && cd /image/usr/lib/python3.11 && rm -r lib-dynload/_codecs_* lib-dynload/_test* pydoc_data test turtle.py \
        doctest.py imaplib.py mailbox.py pickletools.py \
    && cd /image/usr/local/lib/python3.11/dist-packages \
    && rm -r aiohappyeyeballs* aiohttp* aiosignal* attr* frozenlist* multidict* propcache* pycparser* tzdata* yarl* \
        kubernetes/aio kubernetes/client/api/[!_]*.py kubernetes/client/models/[!_]*.py pydantic/v1 websocket/tests \
    && find kubernetes \( -name '*_test.py' -o -name 'test_*.py' \) -delete \
    && python3 -m compileall -q --invalidation-mode unchecked-hash -s /image -p / /image/usr

FROM scratch
COPY --from=build /image /
ENV LANG=C.UTF-8 PATH=/usr/local/bin:/usr/sbin:/usr/bin PYTHONDONTWRITEBYTECODE=1
LABEL org.opencontainers.image.title="weavemesh" org.opencontainers.image.licenses="Apache-2.0"
ENTRYPOINT ["weavemesh"]
