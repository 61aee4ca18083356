//! Tests of restores at another site.

use super::*;

fn relocation() -> Relocation {
    Relocation { networks: Default::default(), pools: Default::default(), purpose: Purpose::Failover }
}

#[test]
fn a_failback_maps_pools_and_networks_by_where_the_vm_was() {
    let nic = |network: &str, mac: &str| json!({"network": {"network": network}, "mac": format!("52:54:00:00:00:{mac}")});
    let mut site = Site::new();
    site.create(Kind::Network, "front", &json!({"subnet": "10.90.0.0/24"}));
    site.create(Kind::Volume, "data", &json!({"pool": "spare", "size_mib": 8}));
    let volume = json!({"name": "data", "source": {"volume": "data"}});
    let here = json!({"project": "default", "mem_mib": 64, "disks": [own("sys"), volume], "nics": [nic("front", "01")]});
    site.create(Kind::Vm, "web", &here);
    let site = site.with_backup(&json!({}));
    let (mut backup, web) = (site.0.backup_named(&name("monday")).unwrap().clone(), site.vm("web"));
    backup.status.vm = Some(web.metadata.uid);
    backup.status.disks = ["sys", "data", "new"].map(|disk| (name(disk), 8 << 20)).into();

    let disk = |name: &str, pool: &str| json!({"name": name, "pool": pool, "source": {"empty_mib": 8}});
    let disks = [disk("sys", "far"), disk("data", "farther"), disk("new", "far")];
    let there = json!({"mem_mib": 64, "disks": disks, "nics": [nic("far", "01"), nic("far", "02")]});
    let spec =
        relocation().spec(&site.0, &backup, &serde_json::from_value(there).unwrap(), Some(web)).unwrap();
    let pools = Vec::from_iter(spec.disks.iter().filter_map(|disk| disk.pool.as_ref()).map(Name::as_str));
    assert_eq!(pools, ["vms", "spare", "vms"]);
    assert!(spec.nics.iter().all(|nic| nic.network_name() == Some(&name("front"))), "{:?}", spec.nics);
}

#[test]
fn a_namesake_in_another_project_is_in_nobodys_way() {
    let mut site = Site::new().with_backup(&json!({}));
    let uid = site.vm("till").metadata.uid;
    site.delete(Kind::Vm, "till");
    site.create(Kind::Vm, "till", &json!({"mem_mib": 64, "power": "running"}));
    let request = Restore { vm: uid.to_string(), relocation: Some(Box::new(relocation())), ..asked() };
    let grants = site.0.grants(Subject::Everything, Timestamp(0)).unwrap();
    site.write(write(&request, "key", &site.0, &grants).unwrap());
    assert_eq!(site.0.vm(uid).map(|vm| vm.short_name().as_str()), Some("till"));
}
