//! Commands for high availability: the forecast, and suspending automatic fencing.

use clap::Subcommand;
use dunlin_model::ha::forecast::{HaForecast, VmForecast};
use dunlin_model::ha::{LEASE_S, SHORT_LEASE_S};
use dunlin_model::{Kind, Level, Object, Timestamp};
use dunlin_proto::v1;

use super::Session;
use crate::args::Format;
use crate::failure::Failure;
use crate::output::table::columns;
use crate::output::{self, Surroundings};

/// Longest suspension, s: a week. One that is forgotten ends by itself.
const SUSPENSION_MAX_S: u64 = 7 * 86_400;

#[derive(Debug, Subcommand)]
pub enum HaVerb {
    /// Show how long each VM could be down if its host failed now, or why it is not protected
    Forecast {
        /// Only this VM
        vm: Option<String>,
    },
    /// Suspend automatic fencing, e.g. during network maintenance
    Suspend {
        /// Duration, up to 7 days, e.g. 90s, 30m, 2h or 1d
        #[arg(long = "for", value_name = "TIME", value_parser = suspension_s)]
        for_s: u64,
    },
    /// Resume automatic fencing
    Resume,
}

pub async fn run(session: &Session, verb: HaVerb) -> Result<(), Failure> {
    match verb {
        HaVerb::Forecast { vm } => forecast(session, vm.unwrap_or_default()).await,
        HaVerb::Suspend { for_s } => {
            let until = Timestamp(Surroundings::at_this_moment().now.0 + for_s * 1_000);
            suspend(session, Some(until), &format!("has high availability suspended until {until}")).await
        }
        HaVerb::Resume => suspend(session, None, "has high availability enabled again").await,
    }
}

async fn suspend(session: &Session, until: Option<Timestamp>, what: &str) -> Result<(), Failure> {
    let edit = |object: &mut Object| {
        if let Object::Cluster(cluster) = object {
            cluster.spec.ha.suspended_until = until;
        }
    };
    output::done(session.format, what, &session.fleet.update(Kind::Cluster, "", edit).await?)
}

async fn forecast(session: &Session, vm: String) -> Result<(), Failure> {
    session.fleet.refuse_newer(Level::HIGH_AVAILABILITY).await?;
    let request = v1::ForecastHaRequest { vm };
    let forecast = HaForecast::try_from(
        session.fleet.advise(async |mut client| client.forecast_ha(request.clone()).await).await?,
    )?;
    if matches!(session.format, Format::Json | Format::Yaml) {
        return output::value(session.format, &forecast);
    }
    let row = |vm: &VmForecast| {
        let priority = vm.priority.map_or_else(|| "-".to_owned(), |priority| priority.to_string());
        let back = vm.bound_s.map_or_else(|| "unprotected".to_owned(), |bound_s| format!("{bound_s} s"));
        let storage =
            vm.storage_bound_s.map(|bound_s| format!("; {bound_s} s if the host loses only its storage"));
        vec![
            vm.vm.to_string(),
            vm.host.to_string(),
            priority,
            back,
            vm.why.clone() + &storage.unwrap_or_default(),
        ]
    };
    output::line(&columns(&["VM", "HOST", "PRIORITY", "BACK WITHIN", "WHY"], forecast.vms.iter().map(row)))?;
    forecast.notes.iter().for_each(|note| output::remark(note));
    if forecast.more > 0 {
        output::remark(&format!("{} more VMs are not shown; name one to see it", forecast.more));
    }
    Ok(())
}

/// Reads a time with its unit, s.
pub(super) fn seconds(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let unit_s = match unit.trim() {
        "s" => 1,
        "m" | "min" => 60,
        "h" => 3_600,
        "d" => 86_400,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(unit_s)
}

fn suspension_s(text: &str) -> Result<u64, &'static str> {
    let read = seconds(text).filter(|seconds| (1..=SUSPENSION_MAX_S).contains(seconds));
    read.ok_or("allowed: a whole number with s, m, h or d, as in 2h, up to 7d")
}

/// Reads the length of a lease, s.
pub(super) fn lease_s(text: &str) -> Result<u32, &'static str> {
    match text.trim().to_ascii_lowercase().as_str() {
        "short" => Ok(SHORT_LEASE_S),
        "default" => Ok(dunlin_model::ha::HaSettings::default().lease_s),
        other => {
            let read =
                other.parse().ok().or_else(|| seconds(other)).filter(|seconds| LEASE_S.contains(seconds));
            read.and_then(|seconds| seconds.try_into().ok()).ok_or("allowed: default, short, or 6s to 120s")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_type_them() {
        assert_eq!(["2h", "2 H", "120min", "7200s"].map(suspension_s), [Ok(7_200); 4]);
        for text in ["2", "h", "0s", "8d", "-1h", "1.5h", "1h30m", "99999999999999999999d", ""] {
            assert!(suspension_s(text).is_err(), "{text}");
        }
        assert_eq!(["Short", "default", "20", "20s", "2m"].map(lease_s), [6, 15, 20, 20, 120].map(Ok));
        assert!(lease_s("5").is_err() && lease_s("3m").is_err());
    }
}
