//! Which host writes into the storage pools what their images and the templates are, and whether there is something new to write.

use std::collections::BTreeMap;

use dunlin_model::desired::CatalogMark;
use dunlin_model::{HostId, Name};
use dunlin_state::State;

/// Marks for the storage pools that this host keeps. A mark changes with the images of the pool and with any template:
/// templates change seldom, and finding those with an image of the pool takes longer than including all.
pub(super) fn marks(state: &State, host: HostId) -> BTreeMap<Name, CatalogMark> {
    let kept = state
        .pools()
        .filter(|pool| pool.status.keeper == Some(host) && pool.status.prepared_by.is_some())
        .filter(|pool| pool.spec.s3.is_none() && !pool.spec.follow)
        .map(|pool| (pool.metadata.name.clone(), CatalogMark::default()));
    let mut marks: BTreeMap<Name, CatalogMark> = kept.collect();
    if marks.is_empty() {
        return marks;
    }
    let templates = state.templates().map(|template| template.metadata.revision);
    let of_templates = templates.fold(CatalogMark::default(), CatalogMark::and);
    marks.values_mut().for_each(|mark| *mark = of_templates);
    for image in state.images() {
        if let Some(mark) = image.spec.pool.as_ref().and_then(|pool| marks.get_mut(pool)) {
            *mark = mark.and(image.metadata.revision);
        }
    }
    marks
}

#[cfg(test)]
mod tests {
    use dunlin_model::{ImageId, Kind, Labels, Object};
    use dunlin_state::Write;
    use dunlin_state::command::ObjectWrite;
    use serde_json::json;
    use uuid::Uuid;

    use super::*;
    use crate::balance_tests::{Fleet, host};
    use crate::disk_move_tests::{fleet, name};
    use crate::{Concerned, concerned};

    /// Only the host that keeps the pools is told of each change of their images and of templates.
    #[test]
    fn the_keeper_hears_of_changes() {
        let mut fleet = fleet();
        let told = |fleet: &Fleet| {
            let marks = marks(&fleet.state, host(0));
            assert_eq!(marks.keys().collect::<Vec<_>>(), [&name("new"), &name("old")]);
            (marks[&name("new")], marks[&name("old")])
        };
        assert!(marks(&fleet.state, host(1)).is_empty());
        let before = told(&fleet);
        let image = json!({"format": "raw", "sha256": "ab".repeat(32), "size_bytes": 4, "pool": "old"});
        let (uid, spec) = (ImageId(Uuid::from_u128(80)), serde_json::from_value(image).unwrap());
        fleet.write(Write::CreateImage { uid, name: name("disk"), labels: Labels::new(), spec });
        let with_image = told(&fleet);
        assert!(with_image.0 == before.0 && with_image.1 != before.1, "{with_image:?}");

        let uid = Uuid::from_u128(81);
        let metadata = json!({"name": "site", "uid": uid, "generation": 0, "revision": 0, "created": "2026-11-23T10:00:00.123Z"});
        let spec = json!({"versions": [{"number": 1, "vm": {"mem_mib": 64}}]});
        let template = json!({"kind": "Template", "metadata": metadata, "spec": spec, "status": {}});
        let object: Object = serde_json::from_value(template).unwrap();
        for write in [
            ObjectWrite::Create { uid, object: Box::new(object) },
            ObjectWrite::Delete { kind: Kind::Template, uid },
        ] {
            let (state, marks) = (fleet.state.clone(), told(&fleet));
            fleet.write(Write::Object(write));
            let now = told(&fleet);
            assert!(now.0 != marks.0 && now.1 != marks.1, "{now:?}");
            let concerned = concerned(&state, &fleet.state, &fleet.observed);
            assert_eq!(concerned, Concerned::Hosts([host(0)].into()));
        }
        assert_eq!(told(&fleet), with_image);
    }
}
