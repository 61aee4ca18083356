//! A cluster without a controller around it: its state, the path that a request takes to it, and what it is founded with.

use std::net::Ipv4Addr;

use dunlin_model::recovery::{FoundVm, VolumeRecord};
use dunlin_model::{
    ApiTokenId, ClusterId, Fault, HostId, Kind, Labels, Level, Name, Object, Role, Secret, Timestamp, VmId,
    document,
};
use dunlin_reconcile::Observed;
use dunlin_state::command::{Ask as KeyRequest, RightsSpec, RightsWrite};
use dunlin_state::rights::Subject;
use dunlin_state::{Command, Outcome, Stamp, State, Write, apply};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::super::{Ask, Author, Patched, WriteOptions, resolve};
use crate::caller::{Caller, Via};
use crate::calls::access;
use crate::{fault, mint};

pub(super) const PROJECTS: [&str; 2] = ["red", "blue"];
/// The pool with the backups of another cluster.
pub(super) const FOLLOWED: &str = "far";

pub(super) fn name(text: &str) -> Name {
    text.parse().unwrap()
}

#[track_caller]
pub(super) fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

pub(super) fn object(kind: Kind, called: &str, spec: &Value) -> Result<Object, Fault> {
    Ok(document::object(kind, &json!({"metadata": {"name": called}, "spec": spec}))?)
}

pub(super) fn patch(kind: Kind, name: String, patch: Value) -> Ask {
    Ask::Patch(Patched { kind, name, patch, revision: Default::default() })
}

pub(super) fn image(format: &str) -> Value {
    json!({"format": format, "sha256": mint::secret(), "size_bytes": 1 << 20})
}

pub(super) fn admin(project: Option<&str>) -> Caller {
    let (subject, project) = (Ok(Subject::Everything), project.map(name));
    Caller { subject, project, name: "admin".to_owned(), via: Via::Socket, ..Caller::nobody("") }
}

#[derive(Clone)]
pub(super) struct Site {
    pub(super) state: State,
    /// The state after the founding, to which a lost cluster is restored.
    pub(super) backup: State,
    /// What the storage pools have of VMs and volumes that were lost with a cluster.
    pub(super) lost_vms: Vec<FoundVm>,
    pub(super) lost_volumes: Vec<VolumeRecord>,
    /// The floating addresses that those VMs had.
    pub(super) lost_addresses: Vec<(VmId, Ipv4Addr)>,
    pub(super) observed: Observed,
}

impl Site {
    /// Two hosts, some storage pools, two projects with a member each, and some of everything that VMs refer to.
    pub(super) fn found(level: Level) -> Self {
        let (state, observed) = (State::new(), Observed::new(Timestamp(0)));
        let (lost_vms, lost_volumes, lost_addresses) = Default::default();
        let mut site =
            Self { backup: state.clone(), state, lost_vms, lost_volumes, lost_addresses, observed };
        let (uid, controllers) = (ClusterId(mint::uuid()), Vec::new());
        site.apply(&Command::FoundCluster { uid, name: name("c"), controllers, level }).unwrap();
        for host in ["h1", "h2"] {
            let (sha256, write) = Self::join_token();
            site.apply(&Command::Write { key: mint::secret(), write }).unwrap();
            site.join(host, sha256).unwrap();
        }
        let ranges = json!({"spec": {"networking": {"floating_range": "192.0.2.50-192.0.2.90"}}});
        site.request(&admin(None), patch(Kind::Cluster, "c".to_owned(), ranges)).unwrap();
        for pool in ["p1", "p2", "nas", "red"] {
            site.create(Kind::Pool, pool, &json!({"path": format!("/srv/{pool}"), "trust_locks": true}));
        }
        if level >= Level::ADOPTED_VOLUMES {
            let auth = |user| json!({"user": user, "password": format!("AQ{}==", "A".repeat(36))});
            let ceph = json!({"monitors": ["198.51.100.9"], "pool": "vms", "auth": auth("host"), "guest_auth": auth("guest")});
            site.create(Kind::Pool, "ceph", &json!({"ceph": ceph}));
        }
        if level >= Level::SITES {
            site.create(Kind::Pool, FOLLOWED, &json!({"path": "/srv/far", "follow": true}));
            let schedule = json!({"spec": {"backups": {"every_h": 24, "keep": {"latest": 1}}}});
            site.request(&admin(None), patch(Kind::Pool, "nas".to_owned(), schedule)).unwrap();
        }
        site.create(Kind::Network, "lan", &json!({"subnet": "10.90.0.0/24"}));
        site.create(Kind::Network, "dmz", &json!({"subnet": "10.91.0.0/24"}));
        site.create(
            Kind::DeviceClass,
            "gpu",
            &json!({"matches": [{"id": "10de:2204"}], "all_projects": true}),
        );
        site.settle();
        site.create(Kind::Image, "base", &image("qcow2"));
        site.create(Kind::Image, "iso", &image("raw"));
        PROJECTS.into_iter().for_each(|project| site.add_project(project));
        site.settle();
        Self { backup: site.state.clone(), ..site }
    }

    pub(super) fn add_project(&mut self, project: &str) {
        self.create(Kind::Project, project, &json!({}));
        self.create(Kind::User, project, &json!({}));
        self.create(
            Kind::Binding,
            project,
            &json!({"role": "admin", "project": project, "users": [project]}),
        );
        let spec = RightsSpec::ApiToken(parse(json!({"user": project, "expires": Timestamp(86_400_000)})));
        let (uid, labels, secret) = (mint::uuid(), Labels::new(), Some(Secret::new(mint::secret())));
        let write = Write::Rights(RightsWrite::Create { uid, name: name(project), labels, spec, secret });
        self.apply(&Command::Write { key: mint::secret(), write }).unwrap();
        self.create(Kind::SecurityGroup, "web", &json!({"project": project}));
        self.create(Kind::Volume, "data", &json!({"project": project, "pool": "p1", "size_mib": 8}));
    }

    #[track_caller]
    pub(super) fn create(&mut self, kind: Kind, called: &str, spec: &Value) {
        self.request(&admin(None), Ask::Create(object(kind, called, spec).unwrap())).unwrap();
    }

    pub(super) fn join_token() -> (String, Write) {
        let sha256 = mint::secret();
        (sha256.clone(), Write::CreateToken { sha256, role: Role::Host, expires: Timestamp(86_400_000) })
    }

    pub(super) fn join(&mut self, host: &str, token_sha256: String) -> Result<(), Fault> {
        let ask =
            KeyRequest { key_sha256: mint::secret(), authority: String::new(), expires: Timestamp::MAX };
        let uid = HostId(mint::uuid());
        self.apply(&Command::JoinHost { token_sha256, uid, name: name(host), labels: Labels::new(), ask })?;
        self.connect(uid);
        Ok(())
    }

    pub(super) fn member(&self, project: &str) -> Caller {
        let user = self.state.user_named(&name(project)).unwrap().metadata.uid;
        let token = ApiTokenId(self.state.object_named(Kind::ApiToken, &name(project)).unwrap().uid());
        let subject = Ok(Subject::User { user, token });
        Caller { subject, name: format!("member of {project}"), via: Via::Token, ..Caller::nobody("") }
    }

    pub(super) fn apply(&mut self, command: &Command) -> Result<Outcome, Fault> {
        let index = self.state.index() + 1;
        apply(&mut self.state, &Stamp { index, time: Timestamp(index) }, command).map_err(fault::rejected)
    }

    /// The write for a request, as the leader makes it.
    pub(super) fn write_for(&self, caller: &Caller, mut ask: Ask) -> Result<Write, Fault> {
        let grants = access::grants_at(caller, &self.state, self.state.time())?;
        resolve::names(&self.state, &grants, &mut ask)?;
        ask.write(caller, &WriteOptions { key: mint::secret(), dry_run: false }, &self.state, &self.observed)
    }

    /// Completes a write, checks the caller's rights, and applies it.
    pub(super) fn commit(&mut self, caller: &Caller, mut write: Write) -> Result<Outcome, Fault> {
        let grants = access::grants_at(caller, &self.state, self.state.time())?;
        Author { state: &self.state, caller, grants: &grants }.complete(&mut write)?;
        self.state.asked(&write).allow(&grants, &self.state).map_err(fault::rejected)?;
        self.apply(&Command::Write { key: mint::secret(), write })
    }

    pub(super) fn request(&mut self, caller: &Caller, ask: Ask) -> Result<Outcome, Fault> {
        self.commit(caller, self.write_for(caller, ask)?)
    }
}
