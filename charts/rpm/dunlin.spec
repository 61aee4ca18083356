# For charts/rpm/build, which has put the files into the folder `staged`. It uses no macros of a distribution, so it builds on Debian.
%define _build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm
%global _build_id_links none
%global _buildhost dunlin.example
%global __os_install_post %{nil}
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: dunlin
Version: %{dunlin_version}
Release: 1.el9
Summary: Virtual machines and containers on a cluster of hosts
License: Apache-2.0
Packager: Dunlin maintainers <maintainers@dunlin.example>
Suggests: lzop, qemu-img, zstd

%description
Dunlin runs virtual machines and containers on many hosts. This package has
the program, which is the command line client, the controller and the agent
in one. The services are in dunlin-controller and dunlin-agent.

%package controller
Summary: Controller of a Dunlin cluster
BuildArch: noarch
Requires: dunlin = %{version}
Requires(pre): shadow-utils
Requires(post): coreutils
Recommends: dunlin-selftest
Suggests: ipmitool

%description controller
The service of a controller, which keeps the state of a Dunlin cluster and
serves its API. A cluster has one, three or five. "dunlin init" or
"dunlin join" starts it. Its options are in /etc/dunlin/controller.env.

%package agent
Summary: Agent of a host in a Dunlin cluster
BuildArch: noarch
Requires: dunlin = %{version}
Requires(post): coreutils
Requires(preun): grep
# qemu-kvm brings the modules for USB devices and displays, and the firmware.
Recommends: qemu-kvm, qemu-img, hwdata, iproute, iproute-tc, kmod, nftables, python3-virt-firmware, swtpm, wireguard-tools
Suggests: ceph-common, device-mapper-multipath, libguestfs, libguestfs-xfs, lvm2, nfs-utils, qemu-kvm-block-rbd, sg3_utils, virt-v2v

%description agent
The service of a host that runs virtual machines and containers for a Dunlin
cluster. They keep running when this package is upgraded or removed, and are
shut down with the machine. "dunlin init" or "dunlin join" starts it. Its
options are in /etc/dunlin/agent.env.

%package selftest
Summary: Guest for the self-test of a Dunlin cluster
License: Apache-2.0 AND GPL-2.0-only
AutoReqProv: no

%description selftest
The small guest that "dunlin selftest" starts on each host, made of Debian's
kernel and busybox. Every controller needs it. Their versions and licences
are in /usr/lib/dunlin-selftest.

%prep

%build

%install
cp -a %{staged}/. %{buildroot}

%pre controller
getent passwd dunlin >/dev/null ||
    useradd --system --user-group --home-dir /var/lib/dunlin --no-create-home --shell /sbin/nologin dunlin

%post controller
# The options are no file of the package, since they may hold a token.
if [ ! -e /etc/dunlin/controller.env ]; then
    install -D -m 600 /usr/share/dunlin-controller/controller.env /etc/dunlin/controller.env
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
    [ "$1" -eq 1 ] || systemctl try-restart dunlin-controller.service || :
fi

%preun controller
if [ "$1" -eq 0 ] && [ -d /run/systemd/system ]; then
    systemctl disable --now dunlin-controller.service || :
fi

%post agent
# The options are no file of the package, since they may hold a token.
if [ ! -e /etc/dunlin/agent.env ]; then
    install -D -m 600 /usr/share/dunlin-agent/agent.env /etc/dunlin/agent.env
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
    /usr/lib/systemd/systemd-sysctl --prefix=/fs/aio-max-nr || :
    [ "$1" -eq 1 ] || systemctl try-restart dunlin-lease.service dunlin-agent.service || :
fi

%preun agent
if [ "$1" -eq 0 ] && [ -d /run/systemd/system ]; then
    # Without the lease daemon the cluster would restart these guests elsewhere, or the watchdog would reset this machine.
    if systemctl is-active --quiet dunlin-lease.service && grep -qsF '"guests":{"' /var/lib/dunlin-agent/lease/table.json; then
        echo 'Highly available VMs run on this host. Move them first: dunlin host drain NAME' >&2
        exit 1
    fi
    systemctl disable --now dunlin-agent.service || :
    systemctl stop dunlin-lease.service || :
fi

%triggerin agent -- qemu-kvm-core
# The agent probes QEMU only when it starts. Its guests keep running.
if [ -d /run/systemd/system ]; then
    systemctl try-restart dunlin-agent.service || :
fi

%files
/usr/bin/dunlin
/usr/share/bash-completion/completions/dunlin
/usr/share/fish/vendor_completions.d/dunlin.fish
/usr/share/zsh/site-functions/_dunlin
%doc /usr/share/man/man1/*
%doc /usr/share/doc/dunlin
%dir /usr/share/dunlin
%license /usr/share/dunlin/licenses

%files controller
/usr/lib/systemd/system/dunlin-controller.service
/usr/lib/systemd/system/dunlin-controller.service.d
/usr/share/dunlin-controller

%files agent
/usr/lib/systemd/system/dunlin-agent.service
/usr/lib/systemd/system/dunlin-guests.service
/usr/lib/systemd/system/dunlin-lease.service
/usr/lib/systemd/system/dunlin-machines.service
/usr/lib/sysctl.d/60-dunlin.conf
/usr/lib/udev/rules.d/12-dunlin.rules
/usr/share/dunlin-agent

%files selftest
/usr/lib/dunlin-selftest

%changelog
* %{changed} Dunlin maintainers <maintainers@dunlin.example> - %{version}-%{release}
- Release %{version}.
