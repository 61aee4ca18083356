//! Limits for the use of a storage pool.

use clap::Args;
use dunlin_model::pool::PoolSpec;

use crate::verbs::shared::flags::set;

#[derive(Debug, Args)]
pub(super) struct RoomArgs {
    /// Maximum space provisioned to volumes and VM disks, as a percentage of pool size, e.g. 150%; none for no limit
    #[arg(long, value_name = "PERCENT", allow_negative_numbers = true, value_parser = percent)]
    overcommit: Option<Percent>,
    /// Report the pool as nearly full when usage exceeds this threshold, 1% to 99%; none for the default, 85%
    #[arg(long, value_name = "PERCENT", allow_negative_numbers = true, value_parser = percent)]
    alarm: Option<Percent>,
}

impl RoomArgs {
    pub(super) fn change(&self, spec: &mut PoolSpec) {
        set(&mut spec.overcommit_percent, self.overcommit.map(|given| given.0));
        set(&mut spec.alarm_percent, self.alarm.map(|given| given.0));
    }
}

/// None removes the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Percent(Option<u32>);

fn percent(text: &str) -> Result<Percent, String> {
    if text == "none" {
        return Ok(Percent(None));
    }
    match text.strip_suffix('%').unwrap_or(text).trim_end().parse::<u32>() {
        Ok(percent) => Ok(Percent(Some(percent))),
        Err(_) => Err(format!("{text:?} is not a percentage; allowed: a whole percentage, or none")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A percentage can be written with or without its sign.
    #[test]
    fn shares_are_read_as_they_are_written() {
        let check = |text: &str, expected: Option<Option<u32>>| {
            assert_eq!(percent(text).ok().map(|percent| percent.0), expected, "{text:?}");
        };
        check("150%", Some(Some(150)));
        check("150 %", Some(Some(150)));
        check("150", Some(Some(150)));
        check("none", Some(None));
        for text in ["", "%", "1.5", "-5%", "150%%", "half"] {
            check(text, None);
        }
    }
}
