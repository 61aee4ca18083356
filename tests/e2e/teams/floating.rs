//! Tests floating addresses that projects reserve.

use super::{cluster, users};

#[test]
fn a_reserved_address_stays_with_its_project() -> anyhow::Result<()> {
    let fleet = cluster(1, "test")?;
    let [admin, shop, bank] = users(&fleet)?;
    admin.ok("network create blue --subnet 10.90.0.0/24")?;
    admin.ok("cluster set --floating-range 192.0.2.1-192.0.2.3")?;
    admin.ok("project set bank --floating-addresses 1")?;
    let create =
        |floating: &str| format!("vm create web --driver test --nic network=blue,floating={floating}");
    shop.ok("floating-address create www")?;
    assert!(bank.ok("floating-address create www")?.contains("192.0.2.2"));
    bank.refused("floating-address create mail", "quota_exceeded")?;
    shop.refused(&create("192.0.2.2"), "reserved by another project")?;
    assert_eq!(shop.json(&create("auto"))?["status"]["ports"][0]["floating"], "192.0.2.3");
    admin.refused("floating-address create mail --address 192.0.2.3", "in another project")?;
    admin.refused("cluster set --floating-range 192.0.2.2-192.0.2.3", "reserved as www")?;

    bank.ok(&create("192.0.2.2"))?;
    admin.refused("vm transfer bank/web --to default", "reserved by another project")?;
    fleet.controller(1)?.kill()?;
    fleet.up()?;
    assert_eq!(bank.json("floating-address show www")?["status"]["vm_name"], "web");
    for change in [
        "floating-address delete www",
        "floating-address create www --address 192.0.2.2",
        "vm delete web --wait",
    ] {
        bank.ok(change)?;
        assert_eq!(bank.json("project show bank")?["status"]["used"]["floating_addresses"], 1, "{change}");
    }
    Ok(())
}
