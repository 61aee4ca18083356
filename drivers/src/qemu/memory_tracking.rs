//! Finds out whether QEMU tracks a guest's writes to memory correctly during a migration. Without KVM it has two bugs.
//!
//! With each pass QEMU takes over the dirty bitmap and clears it. It must then reset the TLBs of the emulated CPUs. Otherwise later writes to
//! pages in a TLB are missed, and the destination runs with old contents: programs have wrong data, and kernels hang or panic.
//!
//! - QEMU before 9.0 does not reset them for memory whose size is a multiple of 256 KiB. Source: QEMU's commit 03bfc2188f06, "physmem: Fix
//!   migration dirty bitmap coherency with TCG memory access".
//! - Since that commit, `cpu_physical_memory_sync_dirty_bitmap` resets them for the RAM block at offset 0, whichever block it has cleared,
//!   and aborts if that one is shorter. DIMMs and NUMA nodes are blocks of their own.

use serde_json::{Value, json};

use super::qmp::{Qmp, QmpError};

/// A capability that came with QEMU 9.0.
const SINCE_9_0: &str = "mapped-ram";

/// What happens if QEMU collects the written pages of a running guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tracking {
    Sound,
    /// Memory must be copied in one pass. The first collection is harmless, because enabling the bitmap flushes the TLBs after it, and
    /// so is the last, because no vCPU runs any more.
    LosesWrites,
    Crashes,
}

impl Tracking {
    pub(super) async fn of(qmp: &Qmp) -> Result<Self, QmpError> {
        if qmp.run("query-kvm", json!({})).await?["enabled"] == true {
            return Ok(Self::Sound);
        }
        let (capabilities, backends, blocks) = tokio::try_join!(
            qmp.run("query-migrate-capabilities", json!({})),
            qmp.run("query-memdev", json!({})),
            qmp.run("human-monitor-command", json!({ "command-line": "info ramblock" })),
        )?;
        Ok(Self::emulated(
            &capabilities,
            backends.as_array().map_or(0, Vec::len),
            blocks.as_str().unwrap_or_default(),
        ))
    }

    fn emulated(capabilities: &Value, backends: usize, blocks: &str) -> Self {
        let mut known = capabilities.as_array().into_iter().flatten();
        if !known.any(|capability| capability["capability"] == SINCE_9_0) {
            return Self::LosesWrites;
        }
        let blocks: Vec<_> = blocks.lines().filter_map(offset_and_length).collect();
        let first_bytes = blocks.iter().find(|(offset, _)| *offset == 0).map_or(0, |(_, length)| *length);
        match backends {
            _ if blocks.iter().any(|(_, length)| *length > first_bytes) => Self::Crashes,
            2.. => Self::LosesWrites,
            _ => Self::Sound,
        }
    }
}

/// The first two hexadecimal columns in a row of `info ramblock`, bytes.
fn offset_and_length(row: &str) -> Option<(u64, u64)> {
    let mut numbers =
        row.split_whitespace().filter_map(|word| u64::from_str_radix(word.strip_prefix("0x")?, 16).ok());
    numbers.next().zip(numbers.next())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The blocks have offset and length in MiB.
    fn tracking(capability: &str, blocks_mib: &[(u64, u64)]) -> Tracking {
        let row = |(offset, length): &(u64, u64)| {
            format!(
                "  pc.ram    4 KiB  {:#018x} {1:#018x} {1:#018x} 0x00007f56d3c00000  rw\r\n",
                offset << 20,
                length << 20
            )
        };
        let rows: String = blocks_mib.iter().chain(&[(4096, 16)]).map(row).collect();
        let table = format!("  Block Name    PSize  Offset  Used  Total  HVA  RO\r\n{rows}");
        Tracking::emulated(&json!([{ "capability": capability, "state": false }]), blocks_mib.len(), &table)
    }

    #[test]
    fn only_a_new_qemu_with_one_block_tracks_every_write() {
        assert_eq!(tracking(SINCE_9_0, &[(0, 128)]), Tracking::Sound);
        assert_eq!(tracking(SINCE_9_0, &[(0, 128), (256, 128)]), Tracking::LosesWrites);
        assert_eq!(tracking("xbzrle", &[(0, 128)]), Tracking::LosesWrites);
        assert_eq!(tracking("xbzrle", &[(0, 128), (256, 256)]), Tracking::LosesWrites);
    }

    /// A process that starts with DIMMs puts those first, and their removal leaves a gap.
    #[test]
    fn a_new_qemu_crashes_unless_the_first_block_is_the_longest() {
        assert_eq!(tracking(SINCE_9_0, &[(0, 128), (256, 256)]), Tracking::Crashes);
        assert_eq!(tracking(SINCE_9_0, &[(128, 256)]), Tracking::Crashes);
    }
}
