#!/bin/sh
# Creates the file `disk` in the current directory: disk.sh DEBIAN_ROOT PACKAGE
# It mounts an overlay, so run it in a mount namespace of its own. Installing here is much faster than in the emulator.
set -eu
umask 022
mkdir changes root
mount -t tmpfs wm changes
mkdir changes/upper changes/work
mount -t overlay wm -o "lowerdir=$1,upperdir=changes/upper,workdir=changes/work" root
units=root/etc/systemd/system

configure_host() {
    echo guest >root/etc/hostname
    printf '127.0.0.1 localhost\n127.0.1.1 guest\n' >root/etc/hosts
    echo 'nameserver 192.0.2.254' >root/etc/resolv.conf
    echo '/dev/vda / ext4 defaults 0 0' >root/etc/fstab
    install -D -m 600 key.pub root/root/.ssh/authorized_keys
    # systemd-networkd leaves static addresses in place at shutdown, so packets can leave until the power goes off.
    cat >root/etc/systemd/network/wire.network <<END
[Match]
Name=eth0
[Network]
Address=192.0.2.2/24
Gateway=192.0.2.254
Address=2001:db8::2/64
Gateway=2001:db8::fe
IPv6AcceptRA=no
END
    chroot root systemctl --quiet enable systemd-networkd nftables
    chroot root systemctl --quiet mask apt-daily.timer apt-daily-upgrade.timer e2scrub_reap.service getty.target
}

add_sender() {
    install wm-sender root/usr/local/sbin/
    # The kernel's command line sets both variables.
    cat >root/usr/local/sbin/wm-init <<'END'
#!/bin/sh -e
echo "$wm_change" | base64 -d | sh -e
/usr/local/sbin/wm-sender $(echo "$wm_addresses" | tr , ' ') </dev/null >/dev/null 2>&1 &
echo $! >/run/wm-sender.pid
exec /sbin/init
END
    cat >root/usr/local/sbin/wm-phase <<'END'
#!/bin/sh -e
read -r sender </run/wm-sender.pid
printf %s "$1" >/run/wm-phase
until grep -qsx "$1" /run/wm-phase-done; do kill -0 "$sender"; sleep 1; done
END
    chmod 755 root/usr/local/sbin/wm-*
}

# Each phase lasts until the sender has used it, however fast or slow the machine is.
add_phases() {
    cat >$units/wm-network-up.service <<END
[Unit]
Wants=network-online.target
After=network-online.target
Before=weavemesh.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=wm-phase network-up
[Install]
WantedBy=multi-user.target
END
    # Units stop in the reverse order of their start.
    cat >$units/wm-nftables-stopped.service <<END
[Unit]
DefaultDependencies=no
Before=nftables.service shutdown.target
Conflicts=shutdown.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStop=wm-phase nftables-stopped
[Install]
WantedBy=sysinit.target
END
    chroot root systemctl --quiet enable wm-network-up wm-nftables-stopped
    printf '#!/bin/sh\nexec /usr/local/sbin/wm-phase power-off\n' |
        install -D /dev/stdin root/usr/lib/systemd/system-shutdown/wm-phase
}

configure_host
add_sender
add_phases
cp "$2" root/root/weavemesh.deb
chroot root dpkg --install /root/weavemesh.deb
mke2fs -q -t ext4 -E lazy_itable_init=0 -d root disk 2G
