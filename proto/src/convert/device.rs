//! Conversions of a VM's disks, network cards and display.

use dunlin_model::Invalid;
use dunlin_model::vm as model;

use super::{Wire, missing, read, refuse};
use crate::v1;

records!(Disk {
    name,
    bus,
    format,
    source,
    shared,
    read_only,
    size_mib,
    limits,
    detect_format,
    cache,
    pool,
    auth,
    linked,
    sector_bytes,
    shareable,
    serial,
    boot_order,
});

records!(DiskAuth { user, password });

records!(BackupDisk { name, disk, uid });

choices!([default] DiskCache { Default, None, Writeback, Writethrough, Directsync, Unsafe });

records!([default] DiskLimits { iops, read_iops, write_iops, mib_s, read_mib_s, write_mib_s });

records!(Cdrom { name, medium, boot_order });

choices!([default] DiskBus { Virtio, Sata, Ide, Scsi, Pvscsi, Mptsas });

choices!([default] DiskFormat { Qcow2, Raw, Vmdk });

oneofs!(DiskSource in disk_source {
    Image "image" (name),
    Path "path" (path),
    EmptyMib "empty_mib" (size),
    Volume "volume" (name),
    Url "url" (disk),
    Backup "backup" (disk),
});

records!(Nic {
    mac,
    model,
    network,
    limits,
    ip,
    ip6,
    groups,
    allow_spoofing,
    publish,
    vlan,
    trunk,
    floating,
    default_route,
    prefix_len,
    gateway,
    dns,
    boot_order,
    link_down,
    last_ip,
});

records!([default] NicLimits { in_mib_s, out_mib_s });

choices!([default] NicModel { Virtio, E1000, Rtl8139, E1000e, Vmxnet3 });

oneofs!([default] NicNetwork in nic_network { User "user", Network "network" (name), Tap "tap" (name) });

records!([default] Vnc { listen, port, password });

oneofs!([default] VncPort in vnc_port { Auto "auto", Fixed "fixed" (port) });
