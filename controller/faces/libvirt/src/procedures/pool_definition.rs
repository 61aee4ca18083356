//! Turns the XML of a pool into a new pool, or into a change of an existing one.

use std::borrow::Cow;
use std::path::Path;

use dunlin_domain_xml::storage as xml;
use dunlin_libvirt_wire::types as wire;
use dunlin_model::pool::{Pool, PoolSpec, PoolStatus};
use dunlin_model::{ErrorCode, Kind, Labels, Metadata, Name, PoolId};
use dunlin_service::calls::writes::Ask;
use uuid::Uuid;

use super::definable::{self, Definable, Mode};
use crate::activation::Activation;
use crate::error::{Error, Result};
use crate::session::Session;
use crate::view::{DEFAULT_POOL, DEFINED_BY, PoolView, View};

/// The pool that virt-install defines for the files that it uploads, and its path. It gets the pool `default` instead.
const SCRATCH: (&str, &str) = ("boot-scratch", "/var/lib/libvirt/boot");

impl Definable for Pool {
    const KIND: Kind = Kind::Pool;
    const NOUN: &'static str = "storage pool";

    fn redefinable<'v>(view: &'v View<'_>) -> impl Iterator<Item = Cow<'v, Self>> {
        view.inventory.all()
    }

    fn identity(&self) -> (&Name, Uuid, &Labels) {
        (&self.metadata.name, self.metadata.uid.0, &self.metadata.labels)
    }

    fn labels_mut(&mut self) -> &mut Labels {
        &mut self.metadata.labels
    }

    fn is_used(&self, _: &View<'_>) -> bool {
        self.status.room.promised_mib > 0
    }

    /// A document says only where a pool is, and [`relocate`] has changed that if it can.
    fn redefined(&self, document: Self) -> Result<Self> {
        if is_same_place(self, &document) {
            return Ok(self.clone());
        }
        Err(Error::failed(format_args!(
            "pool '{}' already exists with uuid {}; only an inactive one can get another target",
            self.metadata.name,
            self.uuid()
        )))
    }
}

fn is_same_place(stored: &Pool, document: &Pool) -> bool {
    let share = |pool: &Pool| pool.spec.nfs.clone().map(|share| (share.server, share.export));
    let target = Path::new(&document.spec.path);
    target == Path::new(&PoolView::of(stored).path())
        || target == Path::new(&stored.spec.path) && share(stored) == share(document)
}

pub(super) async fn define(session: &Session, document: &str, mode: Mode) -> Result<wire::Pool> {
    let (name, uuid, spec) = xml::parse_pool(document)?;
    if let Some(pool) = stand_in(&session.view()?, &name, &spec)? {
        return match mode {
            Mode::Define => Ok(pool.reference()),
            Mode::Create => Err(taken(&spec.path, &pool)),
        };
    }
    let labels = Labels::from([(DEFINED_BY.0.to_owned(), DEFINED_BY.1.to_owned())]);
    let metadata = Metadata::new(name.clone(), PoolId(Uuid::nil()), labels);
    let (pool, uuid) = (Pool { metadata, spec, status: PoolStatus::default() }, uuid.map(|uuid| uuid.0));
    if session.inventory()?.is_strict() {
        Box::pin(relocate(session, &pool, uuid)).await?;
    }
    let uuid = Box::pin(definable::define(session, pool, uuid, mode)).await?;
    Ok(wire::Pool { name: name.to_string(), uuid: uuid.into_bytes() })
}

/// The existing pool that a client gets for a document that describes no pool of its own.
fn stand_in(view: &View<'_>, name: &Name, spec: &PoolSpec) -> Result<Option<PoolView>> {
    if (name.as_str(), spec.path.as_str()) == SCRATCH {
        return view.pool(DEFAULT_POOL).map(Some);
    }
    if let Ok(pool) = view.pool(name.as_str())
        && (pool.name != pool.target || pool.has_images())
    {
        let exists = Error::failed(format_args!("pool '{name}' already exists with uuid {}", pool.uid));
        return if spec.path == pool.path() { Ok(Some(pool)) } else { Err(exists) };
    }
    // A pool has two paths. virt-install knows only the one in its XML, and defines another pool for the other.
    let owner = view.pool_in(&spec.path).or_else(|| view.pools().find(|pool| pool.path() == spec.path));
    match owner.filter(|owner| owner.name != *name) {
        Some(owner) if spec.nfs.is_some() || !is_named_after(name, &spec.path) => {
            Err(taken(&spec.path, &owner))
        }
        // The handle has no UUID, so that what virt-install sets for its new pool does not change this one.
        owner => Ok(owner.map(|owner| PoolView { uid: PoolId(Uuid::nil()), ..owner })),
    }
}

/// Is this the name that virt-install gives to the pool for a directory: that of the directory, with a number if it is taken?
fn is_named_after(name: &Name, directory: &str) -> bool {
    let base = directory.rsplit('/').next().unwrap_or_default().replace(' ', "_");
    let rest = name.as_str().strip_prefix(&base);
    rest.is_some_and(|rest| {
        rest.is_empty() || rest.strip_prefix('-').is_some_and(|number| number.parse::<u32>().is_ok())
    })
}

fn taken(directory: &str, owner: &PoolView) -> Error {
    Error::failed(format_args!("directory '{directory}' belongs to pool '{}'", owner.name))
}

/// Gives an inactive, empty pool the target of a document. A prepared pool cannot move, so another with the same UUID replaces it.
async fn relocate(session: &Session, document: &Pool, uuid: Option<Uuid>) -> Result<()> {
    let view = session.view()?;
    let Some(old) = definable::find_stored::<Pool>(&view, &document.metadata.name, uuid)? else {
        return Ok(());
    };
    let activation = old.activation(&view);
    // A key is not shown, so it could not be carried over.
    if is_same_place(&old, document) || activation.is_active() || old.spec.backup_key.is_some() {
        return Ok(());
    }
    let mut new = Pool::clone(&old);
    (new.spec.path, new.spec.nfs, new.spec.create_on) =
        (document.spec.path.clone(), document.spec.nfs.clone(), None);
    match session.write(definable::patch(&*old, new.clone())).await {
        Err(prepared) if prepared.code == ErrorCode::WrongState => {}
        moved => return Ok(moved.map(drop)?),
    }
    Activation { uuid: Some(old.uuid()), ..activation }.store(&mut new.metadata.labels);
    let metadata = Metadata::new(new.metadata.name, PoolId(Uuid::nil()), new.metadata.labels);
    session.delete(Kind::Pool, old.metadata.uid.0).await?;
    session
        .write(Ask::Create(Pool { metadata, spec: new.spec, status: PoolStatus::default() }.into()))
        .await?;
    Ok(())
}
