//! Tells QEMU where an origin has data, by a qcow2 whose external data file is the origin.
//!
//! NBD could tell that too, but its requests can fail. While a disk is filled, QEMU's `copy-on-read` filter takes a failed request for the
//! block status as the end of the disk, and completes the guest's read without data.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use crate::origin::Origin;

/// Clusters have 1 MiB, like the chunks of a backup. That makes 8 MiB of tables for each TiB of data.
const CLUSTER_BITS: u32 = 20;
/// The same in bytes.
pub(super) const CLUSTER_BYTES: u64 = 1 << CLUSTER_BITS;
/// Size of an entry in a table.
const ENTRY_BYTES: u64 = 8;
/// How much of the disk one L2 table covers.
const TABLE_SPAN_BYTES: u64 = CLUSTER_BYTES / ENTRY_BYTES * CLUSTER_BYTES;
/// Offsets in the file. The refcount table stays empty, since nothing is written.
const REFCOUNT_TABLE: u64 = CLUSTER_BYTES;
const L1_TABLE: u64 = 2 * CLUSTER_BYTES;
const L2_TABLES: u64 = 3 * CLUSTER_BYTES;
/// The incompatible feature "external data file".
const DATA_FILE: u64 = 1 << 2;
/// The flag of an entry whose cluster is not shared. Only by it does the first cluster of a data file differ from none.
const COPIED: u64 = 1 << 63;

fn header(size_bytes: u64, tables: u32) -> Vec<u8> {
    let (version, refcount_clusters, refcount_order, header_bytes) = (3_u32, 1_u32, 4_u32, 104_u32);
    let (no_backing_file, no_encryption, no_snapshots, no_other_features) =
        ([0; 12], [0; 4], [0; 12], [0; 16]);
    [
        &b"QFI\xfb"[..],
        &version.to_be_bytes(),
        &no_backing_file,
        &CLUSTER_BITS.to_be_bytes(),
        &size_bytes.to_be_bytes(),
        &no_encryption,
        &tables.to_be_bytes(),
        &L1_TABLE.to_be_bytes(),
        &REFCOUNT_TABLE.to_be_bytes(),
        &refcount_clusters.to_be_bytes(),
        &no_snapshots,
        &DATA_FILE.to_be_bytes(),
        &no_other_features,
        &refcount_order.to_be_bytes(),
        &header_bytes.to_be_bytes(),
    ]
    .concat()
}

/// The entries of a table for these clusters of a file.
fn entries(clusters: impl Iterator<Item = u64>) -> Vec<u8> {
    clusters.flat_map(|cluster| ((cluster * CLUSTER_BYTES) | COPIED).to_be_bytes()).collect()
}

/// Writes the map to an empty file. Blocks.
pub(super) fn write(file: &File, origin: &dyn Origin) -> io::Result<()> {
    let size_bytes = origin.size_bytes()?;
    let tables = size_bytes.div_ceil(TABLE_SPAN_BYTES);
    file.set_len(L2_TABLES + tables * CLUSTER_BYTES)?;
    file.write_all_at(&header(size_bytes, u32::try_from(tables).map_err(io::Error::other)?), 0)?;
    file.write_all_at(&entries((0..tables).map(|table| L2_TABLES / CLUSTER_BYTES + table)), L1_TABLE)?;
    for part in origin.data()? {
        let clusters = part.start / CLUSTER_BYTES..part.end.div_ceil(CLUSTER_BYTES);
        file.write_all_at(&entries(clusters.clone()), L2_TABLES + clusters.start * ENTRY_BYTES)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::process::Command;

    use serde_json::{Value, json};

    use super::*;

    const SIZE_BYTES: u64 = 2 * TABLE_SPAN_BYTES + 512;
    const DATA: [Range<u64>; 3] = [
        0..CLUSTER_BYTES,
        TABLE_SPAN_BYTES - CLUSTER_BYTES..TABLE_SPAN_BYTES + CLUSTER_BYTES,
        2 * TABLE_SPAN_BYTES..SIZE_BYTES,
    ];

    #[derive(Debug)]
    struct Sparse;

    impl Origin for Sparse {
        fn size_bytes(&self) -> io::Result<u64> {
            Ok(SIZE_BYTES)
        }

        fn read(&self, _: u64, _: u32) -> io::Result<Vec<u8>> {
            unreachable!("a map needs no data")
        }

        fn data(&self) -> io::Result<Vec<Range<u64>>> {
            Ok(DATA.into())
        }
    }

    #[test]
    fn qemu_finds_the_data_without_asking_the_origin() {
        let file = tempfile::NamedTempFile::new().unwrap();
        write(file.as_file(), &Sparse).unwrap();
        let (map, origin) = (
            json!({"driver": "file", "filename": file.path()}),
            json!({"driver": "null-co", "size": SIZE_BYTES}),
        );
        let image = format!("json:{}", json!({"driver": "qcow2", "file": map, "data-file": origin}));
        let output = Command::new("qemu-img").args(["map", "--output=json", &image]).output().unwrap();
        let parts: Vec<Value> =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        let range = |part: &Value| {
            let [start, length, offset] =
                ["start", "length", "offset"].map(|key| part[key].as_u64().unwrap());
            offset..start + length
        };
        assert_eq!(Vec::from_iter(parts.iter().filter(|part| part["data"] == true).map(range)), DATA);
    }
}
