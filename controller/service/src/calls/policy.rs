//! Checks the names of scores, filters and time zones in the cluster's policy when a user writes them, since `apply` does not know them.

use dunlin_model::Invalid;
use dunlin_model::cluster::ClusterSpec;
use dunlin_scheduler::filter::{OPTIONAL, Reason};
use dunlin_scheduler::policy::{TERMS, Term};
use dunlin_state::names::near::distance;

/// Refuses a score or filter that does not exist, and suggests the one that was probably meant. Filters that are stored already are
/// accepted: an unknown one has no effect.
pub(super) fn check(spec: &ClusterSpec, stored: Option<&ClusterSpec>) -> Result<(), Invalid> {
    if let Some(hours) = &spec.balance.hours {
        hours.refuse_unknown_zone().map_err(|e| Invalid { field: "spec.balance.hours".to_owned(), ..e })?;
    }
    let terms: Vec<String> = TERMS.iter().copied().map(Term::name).map(str::to_owned).collect();
    let filters: Vec<String> = OPTIONAL.iter().map(|reason| format!("{reason:?}")).collect();
    spec.weights.keys().try_for_each(|name| known(&format!("spec.weights.{name}"), name, &terms))?;
    let is_new = |name: &&String| stored.is_none_or(|stored| !stored.without.contains(*name));
    spec.without.iter().filter(is_new).try_for_each(|name| {
        if Reason::ALL.iter().any(|reason| !reason.is_optional() && format!("{reason:?}") == *name) {
            let problem = format!("{name} applies to every policy and cannot be left out");
            return Err(Invalid::new("spec.without", problem, filters.join(", ")));
        }
        known("spec.without", name, &filters)
    })
}

fn known(field: &str, name: &str, names: &[String]) -> Result<(), Invalid> {
    if names.iter().any(|known| known == name) {
        return Ok(());
    }
    // A name that is more than twice as long is not near, and would take long to compare.
    let near =
        names.iter().filter(|known| name.len() <= 2 * known.len()).min_by_key(|known| distance(name, known));
    let near = near.filter(|known| distance(name, known) <= known.len() / 2);
    Err(Invalid {
        near: near.cloned(),
        ..Invalid::new(field, format!("{name:?} is not known"), names.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A misspelt name is refused with the one that was meant and all there are.
    #[test]
    fn misspelt_names_are_refused() {
        let mut spec = ClusterSpec::default();
        spec.weights.insert("spred".to_owned(), 3);
        let refused = check(&spec, None).unwrap_err().to_string();
        assert!(refused.contains("did you mean `spread`?") && refused.contains("near-source"), "{refused}");
        spec.weights.clear();
        spec.without.insert("Memory".to_owned());
        assert!(check(&spec, None).is_err(), "what cannot run is refused under every policy");
        spec.without = ["HostLabels".to_owned()].into();
        assert_eq!(check(&spec, None), Ok(()));
        spec.without = ["Tainted".to_owned()].into();
        let refused = check(&spec, None).unwrap_err().to_string();
        assert!(refused.contains("Tainted applies to every policy"), "{refused}");
        assert_eq!(check(&spec, Some(&spec)), Ok(()), "it was taken in before");
    }
}
