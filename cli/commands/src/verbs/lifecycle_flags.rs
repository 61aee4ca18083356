//! Flags for the notes of a VM, and for what happens when its guest reboots or ends.

use clap::{Args, ValueEnum};
use dunlin_model::vm::{RebootAction, VmSpec};

use super::vm_flags::set;

#[derive(Debug, Default, Args)]
pub(super) struct LifecycleFlags {
    /// A short description in one line; '' for none
    #[arg(long, value_name = "TEXT")]
    title: Option<String>,
    /// Notes about the VM; '' for none
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// What happens when the guest reboots [default: restart]
    #[arg(long, value_enum, value_name = "ACTION")]
    on_reboot: Option<OnReboot>,
    /// Delete the VM with its own disks when its guest ends
    #[arg(long)]
    transient: bool,
    /// Start the VM again when its host is back from a failure, even with --restart never
    #[arg(long)]
    autostart: bool,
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
    }
}
