//! Converts disks with clusters in any order, and reads the result as QEMU would.

use std::collections::BTreeMap;
use std::io::Write as _;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::descriptor::Descriptor;
use super::qcow2::{Allocation, Layout};
use super::vmdk::Streamed;
use super::{CLUSTER_BYTES, Clusters, DiskError, Raw, field};

const CLUSTER: u64 = CLUSTER_BYTES as u64;

fn sector(bytes: &[u8]) -> Vec<u8> {
    [bytes, &vec![0; bytes.len().next_multiple_of(512) - bytes.len()]].concat()
}

/// A stream-optimized disk of 4 GiB as VMware writes it. Each grain is filled with one byte.
fn streamed(grains: &[(u32, u8)]) -> Vec<u8> {
    let numbers =
        |numbers: &[u64]| numbers.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<_>>();
    let header = sector(
        &[
            &b"KDMV\x03\0\0\0\x01\0\x03\0"[..],
            &numbers(&[8 << 20, 128, 0, 0]),
            &512_u32.to_le_bytes(),
            &numbers(&[0, u64::MAX, 1]),
        ]
        .concat(),
    );
    let mut file = header.clone();
    for (index, byte) in grains {
        let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(&vec![*byte; CLUSTER_BYTES]).unwrap();
        let data = encoder.finish().unwrap();
        file.extend(sector(
            &[
                &numbers(&[u64::from(*index) * 128])[..],
                &u32::try_from(data.len()).unwrap().to_le_bytes(),
                &data,
            ]
            .concat(),
        ));
    }
    [file, sector(&numbers(&[1, 3 << 32])), header, vec![0; 512]].concat()
}

fn convert(mut clusters: impl Clusters) -> Result<Vec<u8>, DiskError> {
    let (mut allocation, mut data) = (Allocation::default(), Vec::new());
    while let Some(cluster) = clusters.next_cluster()? {
        allocation.push(cluster.index)?;
        clusters.append_data(&mut data)?;
    }
    let layout = Layout::new(allocation, clusters.sizes()[0])?;
    let file = [layout.head().collect::<Vec<_>>().concat(), data].concat();
    assert_eq!(file.len() as u64, layout.file_bytes());
    Ok(file)
}

/// The first byte of a cluster of the disk in a qcow2 file. None: it is not allocated.
fn byte_of(file: &[u8], index: u64) -> Option<u8> {
    let offset = |at: u64| {
        Some(u64::from_be_bytes(field(file, usize::try_from(at).unwrap())) << 1 >> 1)
            .filter(|offset| *offset > 0)
    };
    let table = offset(offset(40)? + index / 8_192 * 8)?;
    Some(file[usize::try_from(offset(table + index % 8_192 * 8)?).unwrap()])
}

#[test]
fn zeros_of_a_raw_disk_are_left_out() {
    let disk =
        [vec![0; CLUSTER_BYTES], vec![7; CLUSTER_BYTES], vec![0; CLUSTER_BYTES], vec![9; 512]].concat();
    let file = convert(Raw::new(&disk[..])).unwrap();
    assert_eq!([0, 1, 2, 3].map(|index| byte_of(&file, index)), [None, Some(7), None, Some(9)]);
}

#[test]
fn a_grain_cannot_come_twice() {
    let file = streamed(&[(5, 1), (6, 2), (5, 3)]);
    assert!(matches!(convert(Streamed::open(&file[..]).unwrap()), Err(DiskError::Damaged(_))));
}

/// A block of refcounts covers 2 GiB, and has to count itself and the other tables too.
#[test]
fn every_cluster_of_a_large_file_is_counted() {
    let mut allocation = Allocation::default();
    (0..32_768 - 7).try_for_each(|index| allocation.push(index)).unwrap();
    let layout = Layout::new(allocation, 1 << 40).unwrap();
    let head = layout.head().collect::<Vec<_>>().concat();
    let number = |at: usize| usize::try_from(u64::from_be_bytes(field(&head, at))).unwrap();
    let blocks = (0..).map(|entry| number(number(48) + 8 * entry)).take_while(|block| *block > 0);
    let counted: usize = blocks
        .map(|block| head[block..block + CLUSTER_BYTES].iter().filter(|byte| **byte == 1).count())
        .sum();
    assert_eq!(counted as u64, layout.file_bytes() / CLUSTER);
    assert!(counted > 32_768);
}

#[test]
fn a_descriptor_names_its_files() {
    let text =
        b"encoding=\"windows-1252\"\r\nCID=1f\r\nparentCID = 2\r\nparentFileNameHint=\"C:\\a.vmdk\"\r\n\
        RW 8 SESPARSE \"B\xfcro 1\"\r\n RDONLY\t2 FLAT \"c=d\" 1\r\n";
    let read = Descriptor::parse(text).unwrap();
    assert_eq!((read.id, read.parent_id, read.parent.as_deref()), (Some(31), Some(2), Some(r"C:\a.vmdk")));
    assert!(read.for_qemu().ends_with("RW 8 SESPARSE \"Büro 1\"\nRW 2 FLAT \"c=d\" 1\n"));
    assert!(matches!(Descriptor::parse(b"RW 8 VMFSRDM \"a\""), Err(DiskError::Mapped)));
    assert!(matches!(Descriptor::parse(b"RW 8 FLAT\n\"a\""), Err(DiskError::Damaged(_))));
    let embedded = [sector(b"KDMV"), sector(b"ddb.iofilters = \"spm:vmwarevmcrypt\"")].concat();
    assert!(matches!(Descriptor::parse(&embedded), Err(DiskError::Encrypted)));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, rng_seed: RngSeed::Fixed(40), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn grains_in_any_order_give_their_disk(
        grains in prop::collection::btree_map(prop_oneof![8_188..8_196_u32, 0..65_536_u32], 1..=255_u8, 0..10).prop_map(Vec::from_iter).prop_shuffle(),
        cut: prop::sample::Index,
    ) {
        let vmdk = streamed(&grains);
        let file = convert(Streamed::open(&vmdk[..]).unwrap()).unwrap();
        let grains = BTreeMap::from_iter(grains);
        for index in grains.keys().flat_map(|index| [index.saturating_sub(1), *index, (index + 1).min(65_535)]) {
            prop_assert_eq!(byte_of(&file, index.into()), grains.get(&index).copied());
        }
        // Only the marker at the end may be missing.
        let part = &vmdk[..cut.index(vmdk.len() - 512)];
        prop_assert!(matches!(Streamed::open(part).and_then(convert), Err(DiskError::CutOff)));
    }
}

#[test]
fn a_descriptor_ends_at_its_first_nul() {
    let text = "# Disk DescriptorFile\nversion=1\ncreateType=\"monolithicFlat\"\nRW 2048 FLAT \"disk-flat.vmdk\" 0\n";
    let read = |file: &[u8]| format!("{:?}", super::descriptor::Descriptor::parse(file).unwrap());
    let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(read(format!("{text}\0\"\n\0\0").as_bytes()), read(text.as_bytes()));
    assert_eq!(read(&wide), read(text.as_bytes()));
}
