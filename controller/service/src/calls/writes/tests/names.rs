//! The table of names, in a cluster where projects, pools, VMs and volumes have equal names.

use dunlin_model::{ErrorCode, Fault, Kind, Level, Object};
use serde_json::json;

use super::super::{Ask, Deletion};
use super::site::{Site, admin};
use crate::caller::Caller;
use crate::calls::{access, names};

/// The caller, the kind, the text, and the object's full name, the choices after `?`, or `-` for none. `red` is a member of its project,
/// and `blue` also a viewer of the cluster.
const CASES: &str = "\
admin   Vm     web           red/web
admin   Vm     blue.web      blue/web
admin   Vm     blue/web      blue/web
admin   Vm     green/web     -
admin   Vm     blue/         -
in-blue Vm     web           blue/web
in-blue Vm     red/web       -
red     Vm     web           red/web
red     Vm     blue/web      -
red     Vm     blue.web      -
blue    Vm     web           ? blue/web, red/web
blue    Vm     blue/web      blue/web
admin   Volume data          red/p1/data
admin   Volume p1/data       red/p1/data
admin   Volume blue/data     blue/p1/data
admin   Volume blue/db       ? p2/db, red/blue/db
admin   Volume db            ? p2/db, red/blue/db
admin   Volume red/db        red/blue/db
admin   Volume red/blue/db   red/blue/db
admin   Volume blue/p2/db    blue/p2/db
admin   Volume blue/blue/db  -
admin   Volume red/logs      ? p1/logs, p2/logs
in-blue Volume blue/db       blue/p2/db
in-blue Volume p1/data       blue/p1/data
in-blue Volume logs          -
red     Volume blue/db       red/blue/db
red     Volume db            red/blue/db
red     Volume blue/data     -
blue    Volume p1/data       ? blue/p1/data, red/p1/data";

fn site() -> Site {
    let mut site = Site::found(Level::NEWEST);
    site.create(Kind::Pool, "blue", &json!({"path": "/srv/blue"}));
    site.create(Kind::Binding, "viewer", &json!({"role": "viewer", "users": ["blue"]}));
    site.settle();
    for project in ["red", "blue"] {
        site.create(Kind::Vm, "web", &json!({"project": project, "mem_mib": 64}));
    }
    for (project, pool, name) in
        [("red", "blue", "db"), ("blue", "p2", "db"), ("red", "p1", "logs"), ("red", "p2", "logs")]
    {
        site.create(Kind::Volume, name, &json!({"project": project, "pool": pool, "size_mib": 8}));
    }
    site
}

fn outcome(found: Result<Option<&Object>, Fault>) -> String {
    match found {
        Ok(Some(Object::Volume(one))) => {
            format!("{}/{}/{}", one.spec.project, one.spec.pool, one.short_name())
        }
        Ok(Some(other)) => format!("{}/{}", other.project().unwrap(), other.short_name()),
        Err(fault) if fault.code != ErrorCode::NotFound => {
            format!("? {}", fault.message.rsplit("allowed: ").next().unwrap())
        }
        _ => "-".to_owned(),
    }
}

/// What a read and a deletion reach. Both then refuse an object that does not exist for the caller.
fn reached(site: &Site, caller: &Caller, kind: Kind, text: &str) -> [String; 2] {
    let (state, grants) = (&site.state, access::grants_at(caller, &site.state, site.state.time()).unwrap());
    let deleted = site.write_for(caller, Ask::Delete(Deletion::of(kind, text.to_owned()))).map(|write| {
        state
            .objects_of(kind)
            .find(|object| format!("{write:?}").contains(&object.uid().to_string()))
            .unwrap()
    });
    [names::meant(state, &grants, (kind, text)), deleted].map(|found| {
        outcome(found.map(|object| Some(&**object).filter(|object| grants.knows(state, object))))
    })
}

#[test]
fn reads_and_writes_reach_what_the_table_says() {
    let site = site();
    for line in CASES.lines() {
        let cells: Vec<_> = line.split_whitespace().collect();
        let caller = match cells[0] {
            "admin" => admin(None),
            "in-blue" => admin(Some("blue")),
            member => site.member(member),
        };
        let expected = cells[3..].join(" ");
        assert_eq!(reached(&site, &caller, cells[1].parse().unwrap(), cells[2]), [&*expected; 2], "{line}");
    }
}
