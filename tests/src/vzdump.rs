//! Writes backups as vzdump does, by `vma_spec.txt` of Proxmox VE.

use md5::{Digest as _, Md5};

const CLUSTER_BYTES: usize = 65_536;
const BLOCK_BYTES: usize = 4_096;
const CLUSTERS_PER_EXTENT: usize = 59;
const FIXED_HEADER_BYTES: usize = 12_288;
const UUID: &[u8; 16] = b"0123456789abcdef";

fn put(bytes: &mut [u8], at: usize, value: &[u8]) {
    bytes[at..at + value.len()].copy_from_slice(value);
}

fn four(number: usize) -> [u8; 4] {
    u32::try_from(number).expect("tests have small disks").to_be_bytes()
}

/// Gives a header the checksum that belongs at this offset.
pub fn stamp(header: &mut [u8], at: usize) {
    put(header, at, &[0; 16]);
    let checksum = Md5::digest(&*header);
    put(header, at, &checksum);
}

/// A backup with these devices and their data. Their clusters are mixed and out of order, as under a guest that writes.
#[must_use]
pub fn backup(configuration: &str, devices: &[(&str, &[u8])]) -> Vec<u8> {
    let mut backup = header(configuration, devices);
    let mut clusters = Vec::new();
    for ((_, data), id) in devices.iter().zip(1_u8..) {
        clusters.extend(data.chunks(CLUSTER_BYTES).enumerate().map(|(number, data)| (id, number, data)));
    }
    clusters.sort_by_key(|(id, number, _)| (number % 7 != 3, *number, *id));
    clusters.chunks(CLUSTERS_PER_EXTENT).for_each(|clusters| backup.extend(extent(clusters)));
    backup
}

fn header(configuration: &str, devices: &[(&str, &[u8])]) -> Vec<u8> {
    // The offset 0 stands for no blob.
    let mut blobs = vec![0];
    let mut blob = |data: &str| {
        let offset = four(blobs.len());
        blobs.extend(u16::try_from(data.len()).expect("a short text").to_le_bytes());
        blobs.extend(data.as_bytes());
        offset
    };
    let mut header = vec![0; FIXED_HEADER_BYTES];
    put(&mut header, 0, b"VMA\0\0\0\0\x01");
    put(&mut header, 8, UUID);
    put(&mut header, 2_044, &blob("qemu-server.conf\0"));
    put(&mut header, 3_068, &blob(configuration));
    for ((name, data), id) in devices.iter().zip(1..) {
        put(&mut header, 4_096 + 32 * id, &blob(&format!("{name}\0")));
        put(&mut header, 4_096 + 32 * id + 8, &(data.len() as u64).to_be_bytes());
    }
    blobs.resize(blobs.len().next_multiple_of(512), 0);
    put(
        &mut header,
        48,
        &[FIXED_HEADER_BYTES, blobs.len(), FIXED_HEADER_BYTES + blobs.len()].map(four).concat(),
    );
    header.extend(blobs);
    stamp(&mut header, 32);
    header
}

fn extent(clusters: &[(u8, usize, &[u8])]) -> Vec<u8> {
    let (mut header, mut blocks) = (vec![0; 512], Vec::new());
    for (slot, (id, number, data)) in clusters.iter().enumerate() {
        let mut mask = 0_u16;
        for (bit, block) in data
            .chunks(BLOCK_BYTES)
            .enumerate()
            .filter(|(_, block)| **block != [0; BLOCK_BYTES][..block.len()])
        {
            mask |= 1 << bit;
            blocks.extend_from_slice(block);
            blocks.resize(blocks.len().next_multiple_of(BLOCK_BYTES), 0);
        }
        put(&mut header, 40 + 8 * slot, &[&mask.to_be_bytes()[..], &[0, *id], &four(*number)].concat());
    }
    put(&mut header, 0, b"VMAE");
    put(&mut header, 6, &four(blocks.len() / BLOCK_BYTES)[2..]);
    put(&mut header, 8, UUID);
    stamp(&mut header, 24);
    [header, blocks].concat()
}
