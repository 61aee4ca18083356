//! Readers of the VMs of other hypervisors: descriptors, manifests, and disks.

use dunlin_appliance::disk::qcow2::{Allocation, Layout};
use dunlin_appliance::disk::{CLUSTER_BYTES, Clusters, DiskError, vma, vmdk};
use dunlin_appliance::{Options, manifest};
use dunlin_tests::vzdump;

use crate::Target;

/// Descriptors. Accepted ones give valid VMs, with a volume for each disk that has data.
pub(crate) const DESCRIPTORS: Target = Target {
    name: "descriptors",
    seeds: &[
        include_bytes!("../../proto/appliance/src/tests/shop.ovf"),
        include_bytes!("../../proto/appliance/src/tests/shop.vmx"),
        include_bytes!("../../proto/appliance/src/tests/shop.conf"),
    ],
    words: &[
        "<Item>",
        "</Item>",
        "^64",
        "${",
        "|0",
        "|é",
        "%f",
        "\"",
        "=",
        ":",
        ",",
        ";",
        "\n[",
        "scsi9:9",
        "ide0: a:b\n",
        "4294967295",
        "0",
        "é",
        "\u{feff}",
    ],
    run: |bytes| {
        let Ok(plans) = dunlin_appliance::plan(bytes, "file", &Options::default(), &[]) else { return false };
        for plan in plans {
            assert_eq!(plan.spec.validate(), Ok(()));
            assert_eq!(
                plan.spec.disks.iter().filter(|disk| disk.volume().is_some()).count(),
                plan.disks.len()
            );
            assert!(plan.remarks.is_sorted_by_key(|remark| remark.loss));
        }
        true
    },
};

/// Manifests, and the descriptors of flat disks.
pub(crate) const FILE_LISTS: Target = Target {
    name: "file-lists",
    seeds: &[
        b"SHA1(a b.vmdk)= da39a3ee5e6b4b0d3255bfef95601890afd80709\r\n",
        b"# Disk DescriptorFile\nRW 2048 FLAT \"a-flat.vmdk\" 0\nRW 8 VMFS \"b\"\n",
    ],
    words: &["(", ")", "=", "\"", "SHA256", "RW ", "18446744073709551615", "é", "\n"],
    run: |bytes| {
        let extents = vmdk::flat_extents(bytes);
        assert!(extents.iter().flatten().all(|extent| extent.offset.checked_add(extent.bytes).is_some()));
        manifest::parse("file", bytes).is_ok() || extents.is_some()
    },
};

pub(crate) const STREAMED_VMDK: Target = Target {
    name: "streamed-vmdk",
    seeds: &[include_bytes!("seeds/streamed.vmdk")],
    words: &["\0", "\u{1}", "\u{7f}", "\0\0\0\0\0\0\0\0"],
    run: |bytes| vmdk::Streamed::open(bytes).and_then(convert).is_ok(),
};

/// Backups of vzdump. Hardly a mutation would pass their checksums, so the input is written over the fields of a header and of an extent,
/// which then get theirs.
pub(crate) const VZDUMP: Target = Target {
    name: "vzdump",
    seeds: &[
        b"\0\0\0\0\0\x01\0\0\0\x01\0\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x11\0qemu-server.conf\0",
    ],
    words: &["\0", "\u{1}", "\u{2}", "\u{7f}"],
    run: |bytes| {
        let mut backup = vzdump::backup("memory: 64", &[("drive-scsi0", &[1; 4_096])]);
        let extent = backup.len() - 4_096 - 512;
        // The size of the device, the first clusters of the extent, and the first blob.
        let places = (4_136..4_144).chain(extent + 40..extent + 64).chain(12_289..extent);
        places.zip(bytes).for_each(|(at, byte)| backup[at] = *byte);
        vzdump::stamp(&mut backup[..extent], 32);
        vzdump::stamp(&mut backup[extent..extent + 512], 24);
        vma::Backup::open(&backup[..]).and_then(convert).is_ok()
    },
};

/// Reads all clusters, and lays out their files.
fn convert(mut clusters: impl Clusters) -> Result<(), DiskError> {
    let mut allocations = vec![Allocation::default(); clusters.sizes().len()];
    while let Some(cluster) = clusters.next_cluster()? {
        let mut data = Vec::new();
        clusters.append_data(&mut data)?;
        assert_eq!(data.len(), CLUSTER_BYTES);
        allocations[cluster.disk].push(cluster.index)?;
    }
    allocations
        .into_iter()
        .zip(clusters.sizes())
        .try_for_each(|(allocation, bytes)| Layout::new(allocation, bytes).map(drop))
}
