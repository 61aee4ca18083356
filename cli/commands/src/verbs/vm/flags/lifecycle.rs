//! Flags for the notes of a VM, for what happens when its guest reboots or ends, and for its protection and start order.

use clap::{Args, ValueEnum};
use dunlin_model::vm::{RebootAction, StartOrder, VmSpec};

use crate::verbs::shared::flags::set;

#[derive(Debug, Default, Args)]
pub(super) struct LifecycleFlags {
    /// One-line description; '' for none
    #[arg(long, value_name = "TEXT")]
    title: Option<String>,
    /// Notes about the VM; '' for none
    #[arg(long, visible_alias = "notes", value_name = "TEXT")]
    description: Option<String>,
    /// What happens when the guest reboots [default: restart]
    #[arg(long, value_enum, value_name = "ACTION")]
    on_reboot: Option<OnReboot>,
    /// Delete the VM and its own disks when the guest stops
    #[arg(long)]
    transient: bool,
    /// Restart the VM when its host recovers from a failure, even with --restart never
    #[arg(long)]
    autostart: bool,
    /// Refuse to delete the VM until `vm set --no-protect`
    #[arg(long)]
    protect: bool,
    /// Position in the start order: lower numbers start first, and the next VM waits S seconds after this one is running
    #[arg(long, value_name = "N[,delay=S]", allow_hyphen_values = true, value_parser = start_order)]
    start_order: Option<StartOrder>,
}

fn start_order(text: &str) -> Result<StartOrder, String> {
    let text = text.to_ascii_lowercase().replace(' ', "");
    let (order, delay_s) = text.split_once(",delay=").unwrap_or((&text, "0"));
    match (order.parse(), delay_s.strip_suffix('s').unwrap_or(delay_s).parse()) {
        (Ok(order), Ok(delay_s)) => Ok(StartOrder { order, delay_s }),
        _ => {
            Err("expected a whole number and an optional delay in seconds, as in 2 or 2,delay=30".to_owned())
        }
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum OnReboot {
    /// The guest boots again
    Restart,
    /// The VM is powered off
    Destroy,
}

impl LifecycleFlags {
    pub(super) fn apply(&self, spec: &mut VmSpec) {
        set(&mut spec.title, self.title.clone());
        set(&mut spec.description, self.description.clone());
        let action = |action| match action {
            OnReboot::Restart => RebootAction::Restart,
            OnReboot::Destroy => RebootAction::Destroy,
        };
        set(&mut spec.on_reboot, self.on_reboot.map(action));
        spec.transient |= self.transient;
        spec.autostart |= self.autostart;
        spec.protected |= self.protect;
        spec.start_order = self.start_order.or(spec.start_order);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A start order is a number with an optional delay.
    #[test]
    fn start_orders_are_read() {
        assert_eq!(start_order("2"), Ok(StartOrder { order: 2, delay_s: 0 }));
        assert_eq!(start_order("2, Delay=30s"), Ok(StartOrder { order: 2, delay_s: 30 }));
        for wrong in ["", "-1", "2,30", "2,delay=", "delay=3"] {
            start_order(wrong).unwrap_err();
        }
    }
}
