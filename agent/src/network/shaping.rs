//! Limits the speed of a NIC, by the kernel's traffic control on its tap.
//!
//! Traffic to the guest leaves the host through the tap, and is limited there. The kernel limits only what leaves through an interface, so
//! traffic from the guest is led through an interface of its own (ifb), which is removed with the tap.

use dunlin_model::vm::NicLimits;

use super::{NetworkError, ip, is_there, run, tap_name, unplug};
use crate::journal::Record;

/// Smallest burst, bytes: two of the largest packets that a guest sends.
const BURST_BYTES_MIN: u64 = 128 << 10;
/// A burst is the traffic of a second divided by this, so that the resolution of the kernel's clock does not slow the NIC down.
const BURST_PART: u64 = 50;
/// How long a packet may wait before it is dropped.
const LATENCY: &str = "50ms";

/// The name of the interface through which traffic from the guest is led.
pub(crate) fn name(record: &Record, index: usize) -> String {
    tap_name(record, index).replacen("dl", "di", 1)
}

/// Gives a tap these limits and no others.
pub(crate) async fn shape(tap: &str, shaper: &str, limits: NicLimits) -> Result<(), NetworkError> {
    let has = run("tc", &["qdisc", "show", "dev", tap]).await?;
    if has.contains("qdisc tbf") {
        run("tc", &["qdisc", "del", "dev", tap, "root"]).await?;
        remove_queueing(tap).await;
    }
    if has.contains("qdisc ingress") {
        run("tc", &["qdisc", "del", "dev", tap, "ingress"]).await?;
    }
    unplug(shaper).await?;
    if limits.in_mib_s > 0 {
        hold_back(tap, limits.in_mib_s).await?;
    }
    if limits.out_mib_s > 0 && !is_there(shaper) {
        ip(&["link", "add", "dev", shaper, "type", "ifb"]).await?;
        ip(&["link", "set", "dev", shaper, "up"]).await?;
        hold_back(shaper, limits.out_mib_s).await?;
        run("tc", &["qdisc", "add", "dev", tap, "ingress"]).await?;
        let all = [
            "filter", "add", "dev", tap, "parent", "ffff:", "protocol", "all", "u32", "match", "u32", "0",
            "0",
        ];
        let lead = ["action", "mirred", "egress", "redirect", "dev", shaper];
        run("tc", &[&all[..], &lead[..]].concat()).await?;
    }
    Ok(())
}

/// A tap never holds packets back, so the kernel's default only costs a lock for each, and memory for 256 possible queues.
pub(super) async fn remove_queueing(tap: &str) {
    if let Err(error) = run("tc", &["qdisc", "replace", "dev", tap, "root", "noqueue"]).await {
        tracing::debug!(%error, "a tap keeps its queueing discipline");
    }
}

/// Limits the traffic that leaves through an interface.
async fn hold_back(interface: &str, mib_s: u64) -> Result<(), NetworkError> {
    let bytes_s = mib_s << 20;
    let (rate, burst) = (format!("{bytes_s}bps"), (bytes_s / BURST_PART).max(BURST_BYTES_MIN).to_string());
    let bucket = ["tbf", "rate", &rate, "burst", &burst, "latency", LATENCY];
    run("tc", &[&["qdisc", "replace", "dev", interface, "root"], &bucket[..]].concat()).await.map(drop)
}
