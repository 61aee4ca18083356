//! The options for the isolation of guests and members: those of `cluster set`, and the grants of projects.

use std::collections::BTreeSet;

use clap::{Args, ValueEnum};
use dunlin_model::isolation::Isolation;
use dunlin_model::network::Subnet;
use dunlin_model::project::HostGrants;
use dunlin_model::{Invalid, Labels};

use super::flags::set;
use crate::args::{key_value, once};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    On,
    Off,
}

#[derive(Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct IsolationFlags {
    /// Turn all of the following restrictions on or off. New clusters have them on
    #[arg(long, ignore_case = true)]
    isolation: Option<Switch>,
    /// Members need a grant (`project set --grant`) for non-isolating drivers, and for displays on a host's address or a chosen port
    #[arg(long, ignore_case = true)]
    host_grants: Option<Switch>,
    /// API tokens cannot create credentials that outlive them or change their user's password
    #[arg(long, ignore_case = true)]
    token_limits: Option<Switch>,
    /// Block guest access to BMCs and to the storage ports of pool servers
    #[arg(long, ignore_case = true)]
    closed_ports: Option<Switch>,
    /// Members' placement rules match only their own project, and high HA priorities and tolerations need a grant (`project set`)
    #[arg(long, ignore_case = true)]
    placement_limits: Option<Switch>,
    /// Quotas also count backups, snapshots, saved memory and changes for the next start
    #[arg(long, ignore_case = true)]
    full_quotas: Option<Switch>,
    /// Addresses and subnets that guests may reach despite --closed-ports, replacing the current list; or none
    #[arg(long, value_name = "SUBNET", value_delimiter = ',')]
    open_to_guests: Option<Vec<String>>,
}

impl IsolationFlags {
    /// Reads all flags, and returns the change that they make.
    pub(crate) fn change(&self) -> Result<impl Fn(&mut Isolation) + use<>, Invalid> {
        let [host_grants, token_limits, closed_ports, placement_limits, full_quotas] =
            [self.host_grants, self.token_limits, self.closed_ports, self.placement_limits, self.full_quotas]
                .map(|own| own.or(self.isolation).map(|switch| switch == Switch::On));
        let open =
            self.open_to_guests.as_deref().map(|texts| subnets("--open-to-guests", texts)).transpose()?;
        Ok(move |isolation: &mut Isolation| {
            set(&mut isolation.host_grants, host_grants);
            set(&mut isolation.token_limits, token_limits);
            set(&mut isolation.closed_ports, closed_ports);
            set(&mut isolation.placement_limits, placement_limits);
            set(&mut isolation.full_quotas, full_quotas);
            set(&mut isolation.open_to_guests, open.clone());
        })
    }
}

pub(crate) fn subnets(flag: &str, texts: &[String]) -> Result<BTreeSet<Subnet>, Invalid> {
    let subnet = |text: &str| text.parse().map_err(|e| Invalid { field: flag.to_owned(), ..e });
    listed(texts).map(subnet).collect()
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct GrantFlags {
    /// Host features that its members may use, replacing the current grants: drivers (the non-isolating lxc and uml), displays (on a
    /// host's address or a chosen port), dedicated-cpus, huge-pages, or none
    #[arg(long = "grant", value_name = "GRANT", value_delimiter = ',')]
    grants: Option<Vec<String>>,
    /// Highest HA priority that members may choose, 0 to 100 [default: 50]
    #[arg(long, value_name = "PRIORITY")]
    ha_priority_max: Option<u32>,
    /// Taints that members' VMs may tolerate, or none; replaces the current list
    #[arg(long = "grant-taint", value_name = "KEY=VALUE", value_delimiter = ',')]
    taints: Option<Vec<String>>,
}

impl GrantFlags {
    /// Reads all flags, and returns the change that they make.
    pub(crate) fn change(&self) -> Result<impl Fn(&mut HostGrants) + use<>, Invalid> {
        let named = self.grants.as_deref().map(grants).transpose()?;
        let (priority, taints) = (self.ha_priority_max, self.taints.as_deref().map(taints).transpose()?);
        Ok(move |grants: &mut HostGrants| {
            if let Some(named) = &named {
                (grants.drivers, grants.displays) = (named.drivers, named.displays);
                (grants.dedicated_cpus, grants.huge_pages) = (named.dedicated_cpus, named.huge_pages);
            }
            grants.ha_priority_max = priority.or(grants.ha_priority_max);
            set(&mut grants.taints, taints.clone());
        })
    }
}

fn taints(texts: &[String]) -> Result<Labels, Invalid> {
    let pairs: Result<Vec<_>, _> = listed(texts).map(key_value).collect();
    once(
        "--grant-taint",
        &pairs.map_err(|problem| Invalid::new("--grant-taint", problem, "KEY=VALUE, or none"))?,
    )
}

/// Reads the values of `--grant`.
fn grants(texts: &[String]) -> Result<HostGrants, Invalid> {
    let mut grants = HostGrants::default();
    for text in listed(texts) {
        match text.to_ascii_lowercase().as_str() {
            "drivers" => grants.drivers = true,
            "displays" => grants.displays = true,
            "dedicated-cpus" | "dedicated_cpus" => grants.dedicated_cpus = true,
            "huge-pages" | "huge_pages" | "hugepages" => grants.huge_pages = true,
            _ => {
                let allowed =
                    "drivers, displays, dedicated-cpus, huge-pages, several separated by commas, or none";
                return Err(Invalid::new("--grant", format!("{text:?} is not a grant"), allowed));
            }
        }
    }
    Ok(grants)
}

/// The items of a list, which `none` leaves empty.
fn listed(texts: &[String]) -> impl Iterator<Item = &str> {
    texts.iter().map(|text| text.trim()).filter(|text| !text.is_empty() && !text.eq_ignore_ascii_case("none"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: IsolationFlags,
    }

    fn changed(mut isolation: Isolation, flags: &[&str]) -> Result<Isolation, Invalid> {
        Line::parse_from([&["set"], flags].concat()).flags.change()?(&mut isolation);
        Ok(isolation)
    }

    #[test]
    fn a_single_switch_wins_over_the_common_one() {
        assert_eq!(changed(Isolation::default(), &["--isolation", "ON"]), Ok(Isolation::all()));
        let some = changed(Isolation::default(), &["--token-limits", "off", "--isolation", "on"]);
        assert_eq!(some, Ok(Isolation { token_limits: false, ..Isolation::all() }));
    }

    #[test]
    fn lists_are_replaced() {
        let open = changed(Isolation::all(), &["--open-to-guests", "10.0.0.9, fd00::/64,"]).unwrap();
        let subnets = ["10.0.0.9/32", "fd00::/64"].map(|text| text.parse().unwrap());
        assert_eq!(open, Isolation { open_to_guests: subnets.into(), ..Isolation::all() });
        assert_eq!(changed(open.clone(), &["--isolation", "on"]).as_ref(), Ok(&open));
        assert_eq!(changed(open, &["--open-to-guests", "None"]), Ok(Isolation::all()));
        let refused = changed(Isolation::all(), &["--open-to-guests", "nas"]).unwrap_err();
        assert_eq!(refused.field, "--open-to-guests");
        assert_eq!(grants(&[" Displays".into()]), Ok(HostGrants { displays: true, ..HostGrants::default() }));
        assert_eq!(grants(&["lxc".into()]).unwrap_err().field, "--grant");
    }
}
