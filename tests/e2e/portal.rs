//! Runs the tests in web/tests, each browser test against a cluster of its own.

use std::process::Command;

use anyhow::ensure;
use dunlin_tests::fleet::{binary, guest_dir};
use dunlin_tests::sealed::Sealed;
use dunlin_tests::{Fleet, FleetOptions, pool, sealed};

const WEB: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../web");

/// Only in namespaces: Chromium aborts its requests when the machine gets an interface, as it does with the cluster of each other test.
pub(crate) fn browser(_: &Sealed, spec: &str) -> Command {
    playwright(spec)
}

fn playwright(spec: &str) -> Command {
    let mut command = Command::new(format!("{WEB}/node_modules/.bin/playwright"));
    command.args(["test", spec]).current_dir(WEB);
    command
}

fn run(spec: &str, controllers: u8, drivers: &'static str) -> anyhow::Result<()> {
    sealed::run(|sealed| run_command(&mut browser(sealed, spec), controllers, drivers))
}

fn run_command(playwright: &mut Command, controllers: u8, drivers: &'static str) -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers, hosts: 2, drivers })?;
    pool::share(&fleet, "nas", 2)?;
    run_against(playwright, &fleet)
}

pub(crate) fn run_against(playwright: &mut Command, fleet: &Fleet) -> anyhow::Result<()> {
    let status = playwright
        .env("DUNLIN", binary()?)
        .env("DUNLIN_CONFIG", fleet.scratch().join("contexts.yaml"))
        .env("CLUSTER", fleet.dir())
        .env("GUEST", guest_dir()?)
        .status()?;
    ensure!(status.success(), "{playwright:?}: {status}");
    Ok(())
}

#[test]
fn unit_tests_pass() -> anyhow::Result<()> {
    let status = playwright("tests/unit/").status()?;
    ensure!(status.success(), "unit tests: {status}");
    Ok(())
}

#[test]
fn the_manual_is_read_and_searched() -> anyhow::Result<()> {
    run("manual.spec.ts", 1, "test")
}

#[test]
fn real_qemu_users_run_a_cluster_from_the_browser() -> anyhow::Result<()> {
    run("main.spec.ts", 1, "qemu")
}

mod long {
    use super::*;

    #[test]
    fn users_get_in() -> anyhow::Result<()> {
        run("tasks/login.spec.ts", 1, "test")
    }

    #[test]
    fn the_main_path_works_behind_nginx() -> anyhow::Result<()> {
        sealed::run(|sealed| run_command(browser(sealed, "main.spec.ts").env("BEHIND_NGINX", "1"), 1, "qemu"))
    }

    #[test]
    fn proxies_pass_on_addresses_and_their_mistakes_are_shown() -> anyhow::Result<()> {
        run("proxy.spec.ts", 1, "test")
    }

    #[test]
    fn every_form_does_what_it_says() -> anyhow::Result<()> {
        run("forms.spec.ts", 1, "qemu,test")
    }

    #[test]
    fn appliances_are_imported_and_exported() -> anyhow::Result<()> {
        run("import.spec.ts", 1, "qemu,test")
    }

    #[test]
    fn admins_manage_the_cluster_without_a_terminal() -> anyhow::Result<()> {
        run("tasks/cluster.spec.ts", 3, "test")
    }

    #[test]
    fn admins_manage_hosts_without_a_terminal() -> anyhow::Result<()> {
        run("tasks/hosts.spec.ts", 1, "test")
    }

    #[test]
    fn admins_give_vms_host_hardware() -> anyhow::Result<()> {
        run("tasks/hardware.spec.ts", 1, "test")
    }

    #[test]
    fn admins_manage_storage_without_a_terminal() -> anyhow::Result<()> {
        run("tasks/storage.spec.ts", 1, "qemu,test")
    }

    #[test]
    fn admins_get_files_from_a_backup() -> anyhow::Result<()> {
        sealed::run(|sealed| {
            let site = crate::backup_files::Site::start(1)?;
            // A downloaded file has a name that is not ASCII.
            run_against(browser(sealed, "tasks/backupFiles.spec.ts").env("LC_ALL", "C.UTF-8"), &site.fleet)
        })
    }

    #[test]
    fn admins_manage_vms_without_a_terminal() -> anyhow::Result<()> {
        run("tasks/vms.spec.ts", 1, "test")
    }

    #[test]
    fn members_work_within_their_projects() -> anyhow::Result<()> {
        run("tasks/members.spec.ts", 1, "test")
    }

    #[test]
    fn admins_use_alarms_advice_and_timed_actions() -> anyhow::Result<()> {
        run("tasks/automation.spec.ts", 1, "test")
    }

    #[test]
    fn admins_manage_disks_and_cards_without_a_terminal() -> anyhow::Result<()> {
        run("tasks/devices.spec.ts", 1, "qemu")
    }

    #[test]
    fn admins_reach_guests_without_a_terminal() -> anyhow::Result<()> {
        run("tasks/consoles.spec.ts", 1, "qemu")
    }

    #[test]
    fn pages_survive_faults_and_bad_input() -> anyhow::Result<()> {
        run("faults.spec.ts", 3, "qemu,test")
    }

    #[test]
    fn edit_forms_change_only_what_their_user_changed() -> anyhow::Result<()> {
        run("edits.spec.ts", 1, "test")
    }

    #[test]
    fn users_switch_clusters_and_keep_recovery_plans() -> anyhow::Result<()> {
        sealed::run(|sealed| {
            let [first, second] = crate::contexts::two_clusters(1)?;
            pool::share(&first, "nas", 1)?;
            let controller = second.controller(1)?.pid.to_string();
            run_against(browser(sealed, "sites.spec.ts").env("SECOND_CONTROLLER", controller), &first)
        })
    }
}
