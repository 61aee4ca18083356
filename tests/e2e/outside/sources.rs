//! Tests sources against a mock of vCenter and of oVirt's engine, and against VMware's own simulator.

mod imports;
mod mock;
mod simulator;

use dunlin_model::source::{SourceSurvey, SourceVm};
use dunlin_tests::{Fleet, FleetOptions, pool, sealed};

use self::mock::{Mock, PASSWORD};
use super::file;

/// A cluster with the network and the pool that the mock's are mapped to.
fn cluster(controllers: u8) -> anyhow::Result<Fleet> {
    let fleet = Fleet::start(FleetOptions { controllers, hosts: 2, drivers: "qemu" })?;
    pool::share(&fleet, "nas", 2)?;
    Ok(fleet)
}

/// Creates a source that is named after its product.
fn create(fleet: &Fleet, product: &str, address: &str, more: &[&str]) -> anyhow::Result<String> {
    let (flag, password) = (format!("--{product}"), file(fleet, "password", &format!("{PASSWORD}\r\n"))?);
    let create =
        ["source", "create", product, &flag, address, "--user", "admin", "--password-file", &password];
    fleet.ok(&[&create, more].concat())
}

fn survey(fleet: &Fleet, words: &[&str]) -> anyhow::Result<(i32, SourceSurvey)> {
    let output = fleet.run(&[&["source"], words, &["-o", "json"]].concat())?;
    let mut values = serde_json::Deserializer::from_str(&output.stdout).into_iter();
    let survey = values.next().and_then(Result::ok).ok_or_else(|| anyhow::anyhow!("{output:?}"))?;
    Ok((output.status, survey))
}

fn with_problems(survey: &SourceSurvey) -> Vec<&SourceVm> {
    survey.vms.iter().filter(|vm| !vm.problems.is_empty()).collect()
}

/// No request reaches a server before its certificate is pinned, and a wrong password is tried once.
fn connect(fleet: &Fleet, mock: &Mock, product: &str) -> anyhow::Result<()> {
    let requests = || std::mem::take(&mut mock.state.lock().expect("no thread has panicked").requests);
    requests();
    create(fleet, product, &mock.address, &["--map", "Fast SSD=nas", "--pool", "nas"])?;
    for pin in ["", &"ab".repeat(32)] {
        fleet.ok(&["source", "set", product, "--fingerprint", pin])?;
        let refused = fleet.run(&["source", "vms", product])?;
        let digits = mock.fingerprint.rsplit('=').next().unwrap_or_default();
        assert!(
            refused.status == 5 && refused.stderr.contains(&format!("--fingerprint {digits}")),
            "{refused:?}"
        );
    }
    assert_eq!(requests(), 0);
    let wrong = file(fleet, "wrong", "wrong")?;
    fleet.ok(&["source", "set", product, "--fingerprint", &mock.fingerprint, "--password-file", &wrong])?;
    let refused = fleet.run(&["source", "vms", product])?;
    assert!(refused.status == 5 && refused.stderr.contains("InvalidLogin") && requests() <= 2, "{refused:?}");
    fleet.ok(&["source", "set", product, "--password-file", &file(fleet, "password", PASSWORD)?])?;
    assert!(!fleet.ok(&["source", "show", product, "-o", "json"])?.contains("4711\""));
    Ok(())
}

#[test]
fn vms_are_listed_with_their_problems_and_planned_in_waves() -> anyhow::Result<()> {
    let fleet = cluster(1)?;
    let mock = Mock::start(&fleet, 150)?;
    for (product, first, host) in [("vsphere", "wave=1", "esx1"), ("ovirt", "first", "node1")] {
        connect(&fleet, &mock, product)?;
        mock.state.lock().unwrap().expires = true;
        let (status, all) = survey(&fleet, &["plan", product])?;
        assert_eq!((status, all.vms.len()), (6, 150));
        assert!(
            matches!(with_problems(&all)[..], [only] if only.problems[0].contains("LUN")),
            "{:?}",
            with_problems(&all)
        );
        let plan = all.plan.unwrap();
        assert_eq!((plan.staying[0].host.as_str(), plan.pools[0].need_mib), (host, 149 * 12));
        let state = mock.state.lock().unwrap();
        assert!(!state.expires && state.session.is_none(), "a session has expired, and the next has ended");
        drop(state);

        mock.state.lock().unwrap().vms = 1;
        let (status, one) = survey(&fleet, &["plan", product, "-l", first])?;
        let plan = one.plan.unwrap();
        assert!(status == 0 && plan.has_spare && plan.waves[0].hosts == [host], "{plan:?}");
        assert!(survey(&fleet, &["vms", product, "-l", "wave=3"])?.1.vms.is_empty());
        mock.state.lock().unwrap().vms = 150;
    }

    fleet.ok(&["vm", "create", "Web0", "--mem-mib", "64"])?;
    let table = fleet.ok(&["source", "vms", "vsphere"])?;
    assert!(table.contains("\n  east/shop/Web0\n") && table.contains(" and 147 more"), "{table}");
    fleet.ok(&["source", "set", "ovirt", "--map", "dmz=front"])?;
    assert_eq!(with_problems(&survey(&fleet, &["vms", "ovirt"])?.1).len(), 150);
    assert!(fleet.run(&["doctor"])?.stdout.contains("do not exist: front"));
    assert_eq!(fleet.json(&["vm", "list"])?["items"].as_array().map(Vec::len), Some(1));
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn an_admin_connects_a_source_in_the_browser() -> anyhow::Result<()> {
        sealed::run(|sealed| {
            let fleet = cluster(1)?;
            let mock = Mock::start(&fleet, 3)?;
            let mut playwright = crate::portal::browser(sealed, "sources.spec.ts");
            crate::portal::run_against(
                playwright.env("SOURCE", &mock.address).env("SOURCE_PASSWORD", PASSWORD),
                &fleet,
            )
        })
    }

    #[test]
    fn every_controller_surveys_five_thousand_vms() -> anyhow::Result<()> {
        let fleet = cluster(3)?;
        let mock = Mock::start(&fleet, 5_000)?;
        for product in ["vsphere", "ovirt"] {
            create(
                &fleet,
                product,
                &mock.address,
                &["--fingerprint", &mock.fingerprint, "--map", "Fast SSD=nas"],
            )?;
            let follower = fleet.leader()? % 3 + 1;
            let output =
                fleet.curl(follower, &format!("/v1/sources/{product}/survey?plan=true"))?.output()?;
            anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
            let survey: SourceSurvey = serde_json::from_slice(&output.stdout)?;
            assert_eq!(
                (survey.vms.len(), with_problems(&survey).len(), survey.plan.is_some()),
                (5_000, 1, true)
            );
        }
        Ok(())
    }
}
