//! Users' writes of security groups.

use dunlin_model::network::SecurityGroup;
use dunlin_model::project::Project;
use dunlin_model::{ErrorCode, Invalid, Kind, Name};
use uuid::Uuid;

use crate::draft::Draft;
use crate::names::namespace::Names;
use crate::plain::Plain;
use crate::{Rejected, State};

/// Most rules in a cluster, where each range of ports counts as one. Every host is sent all of them, in one message of a few MiB.
const CLUSTER_RULES_MAX: usize = 100_000;

impl Plain for SecurityGroup {
    /// A few for each of a thousand projects.
    const COUNT_MAX: usize = 5_000;

    fn complete(&mut self, _: &State, stored: Option<&Self>) -> Result<(), Rejected> {
        match stored.filter(|stored| stored.spec.project != self.spec.project) {
            Some(stored) => {
                Err(Invalid::new("spec.project", "cannot change", stored.spec.project.to_string()).into())
            }
            None => Ok(()),
        }
    }

    fn check(&self, state: &State) -> Result<(), Rejected> {
        let (name, spec) = (&self.metadata.name, &self.spec);
        spec.validate()?;
        state.find::<Project>(&spec.project)?;
        for (at, rule) in spec.rules.iter().enumerate() {
            if let Some(other) = rule.group.as_ref().filter(|other| *other != name) {
                state.refuse_missing_group(&format!("spec.rules[{at}].group"), &spec.project, other)?;
            }
        }
        let groups = state
            .security_groups()
            .filter(|other| (&other.metadata.name, &other.spec.project) != (name, &spec.project))
            .chain([self]);
        let rules: usize =
            groups.flat_map(|group| &group.spec.rules).map(|rule| rule.ports.iter().count().max(1)).sum();
        if rules > CLUSTER_RULES_MAX {
            let message = format!("all security groups together can have at most {CLUSTER_RULES_MAX} rules");
            return Err(Rejected::new(ErrorCode::WrongState, message));
        }
        Ok(())
    }

    fn name_in_cluster(&self, state: &State, uid: Uuid) -> Result<Option<Name>, Rejected> {
        Ok(Some(
            Names::choose(state, (Kind::SecurityGroup, uid), &self.spec.project, &self.metadata.name)?.unique,
        ))
    }

    fn created(&self, draft: &mut Draft<'_>, asked: &Name) -> Result<(), Rejected> {
        let mut group = self.clone();
        group.status.name_in_project = (*asked != self.metadata.name).then(|| asked.clone());
        draft.put(group);
        Ok(())
    }

    fn may_go(&self, state: &State) -> Result<(), Rejected> {
        let name = &self.metadata.name;
        let names_it = |other: &&Self| {
            let mut peers = other.spec.rules.iter().filter_map(|rule| rule.group.as_ref());
            other.metadata.name != *name
                && peers.any(|peer| state.unique_group_name(&other.spec.project, peer) == *name)
        };
        if let Some(other) = state.security_groups().find(names_it) {
            let message = format!("security group {name} is in use by a rule of {}", other.metadata.name);
            return Err(Rejected::new(ErrorCode::InUse, message));
        }
        Ok(())
    }
}

impl State {
    /// The name under which ports and hosts know a group that a spec in this project names.
    #[must_use]
    pub fn unique_group_name(&self, project: &Name, name: &Name) -> Name {
        self.in_project::<SecurityGroup>(project, name).map_or(name, |group| &group.metadata.name).clone()
    }
}
