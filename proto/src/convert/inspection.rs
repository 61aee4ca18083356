//! Conversions of what a host reports on request.

use dunlin_model::{Invalid, inspection as model};

use super::{Wire, missing, read, refuse};
use crate::v1;

choices!(HostPart { Disks, Interfaces, Log, Journal, Statistics });

records!(InspectHostRequest { host, part, lines });

records!([default] HostDetails { disks, interfaces, log, statistics });

records!(BlockDevice { name, parent, kind, size_bytes, model, serial, file_system, mount_point, used_bytes });

records!(HostInterface { name, kind, up, mac, mtu, speed_mbps, master, addresses });

mod disk_usage {
    use dunlin_model::disk_usage as model;

    use super::{Invalid, Wire, missing, read, v1};

    records!(DiskUsageRequest { kind, name });

    records!(DiskUsages { disks });

    records!(DiskUsage { name, kept, space, problem });

    records!(DiskSpace { size_bytes, used_bytes });

    records!(StoredDisk { owner, name, pool, format });
}
