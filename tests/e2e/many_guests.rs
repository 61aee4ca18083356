//! Tests a host with as many VMs as a real server has.

mod long {
    use std::time::Duration;

    use dunlin_tests::{Fleet, FleetOptions, eventually};

    /// More than the 64 for which the kernel's default of `fs.aio-max-nr` lasts.
    const VMS: usize = 100;

    #[test]
    fn real_qemu_a_hundred_vms_with_local_disks_start() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
        fleet.line("cluster set --cpu-overcommit-percent 10000")?;
        for number in 0..VMS {
            fleet.line(&format!("vm create vm-{number} --mem-mib 16 --disk empty=1 --start"))?;
        }
        eventually("all run", Duration::from_secs(480), || {
            let list = fleet.line("vm list").map_err(|e| e.to_string())?;
            assert!(!list.contains("Failed"), "{list}");
            if list.matches(" Running ").count() == VMS { Ok(()) } else { Err(list) }
        })
    }
}
